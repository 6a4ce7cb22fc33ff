"""The operators, casts and functions that PostgreSQL also has. Data only: signatures.py reads it.

    names(parameters) result = implementation

A parameter lists the families of types that it takes; `?` makes it optional, and `...` repeats it. Without a result
type, duckdb tells it. `::text` is the cast to text, and `//` is how duckdb's parser spells a division.
`~~` is LIKE, and `~~*_any` is ILIKE ANY.
Without an implementation, duckdb's own is right. Otherwise it is one of these:

    an expression of the arguments x, y, z, u, v, w and t, in which `native` is duckdb's own call
    @python name, @json name    an operation of functions.py or json_values.py
    @refused advice
    @name                       a rule of rules.py

tests/sql/test_signatures.py compares each line with PostgreSQL. A call that fits no line has duckdb's meaning, and
counts as unverified. tests/sql/test_shared_catalog.py compares all that both catalogs have.
"""

SIGNATURES = r"""
::text(bytea) text = '\x' || lower(hex(x))
::text(float4) text = float4_text(x)
::text(float) text = float8_text(x)
::text(interval) text = interval_text(x)
::text(unscaled) text = rtrim(rtrim(x::VARCHAR, '0'), '.')
::text(row) text = @row_text
::text(array) text = @array_text
::text ::jsonb(jsonb) = @jsonb_text
::text(date|timestamp|timestamptz) text = CASE WHEN era(x) = 0 THEN replace(x::VARCHAR, ' (BC)', '') || ' BC'
    ELSE x::VARCHAR END
::text(int|numeric|bool|time|uuid|text)
::jsonb(text|json) = @python jsonb
::json(text) = CASE WHEN regexp_matches(x, ',\s*[]}]|nan|inf', 'i') THEN text_operation('json', [x]) ELSE x END
::int(text) = CASE WHEN NOT regexp_full_match(x, '\s*[+-]?\d+\s*')
    THEN error('SQLSTATE 22P02: invalid input syntax for type integer: "' || left(x, 64) || '"') ELSE x END
::int ::float(int|numeric|float)
::numeric(float4) = printf('%.6g', x)
::numeric(float) = printf('%.15g', x)
::numeric ::float(text|int|numeric)
::text(inet) text = CASE WHEN contains(x, '/') THEN x WHEN contains(x, ':') THEN x || '/128' ELSE x || '/32' END
::inet(text) = @python inet
::bool(text) = @python bool
::uuid(text) = @python uuid
::bytea(text) = CASE WHEN contains(x, '\') THEN from_hex(text_operation('bytea', [x])) ELSE encode(x) END
::array(text) = text_operation('array', [x])::VARCHAR[]
::date ::timestamp ::timestamptz(text) = @time_text
::date ::timestamp ::timestamptz(date|timestamp|timestamptz)
::time(timestamptz) = x::TIMESTAMP
::time(time|timestamp)

+ - * // % mod(int|numeric, int|numeric) = @arithmetic
+ -(float, float)
* //(float, float) = CASE WHEN abs(native) IN (0, 'inf') AND abs(x) NOT IN (0, 'inf') AND abs(y) NOT IN (0, 'inf')
    THEN text_operation('float out of range', [''])::FLOAT ELSE native END
-(int4) = 0 - x
+ - @ abs(float|int|numeric)
& |(int, int)
gcd lcm(int4, int4) int4 = native
gcd lcm(int, int)
<<(int, int4)
>>(int4, int4) = x >> (y & 31)
>>(int, int4) = x >> (y & 63)
~(int)
#(int|any, int|any) = xor(x, y)
|/(float) float = sqrt(x)
||/(float) float = cbrt(x)
^ pow power(float, float) float = CASE WHEN isfinite(x) AND isfinite(y) AND NOT isfinite(native)
    THEN error('SQLSTATE 2201F: the result of a power is undefined or out of range') ELSE native END
acosh(float) float = CASE WHEN x < 1 THEN error('SQLSTATE 22003: input is out of range') ELSE native END
sqrt cbrt exp ln log log10 sin cos tan cot asin acos atan sinh cosh tanh asinh atanh degrees radians(float) float
atan2(float, float) float
log div(numeric, numeric)
factorial(int4)
ceil ceiling floor trunc sign(float) float = native
round(float) float = round_even(x, 0)
ceil ceiling floor trunc round(numeric)
sign(numeric) = native::DECIMAL(18, 0)
round trunc(numeric, int4) = @arithmetic
to_hex(int4) text = lower(right(hex(x), 8))
to_hex(int) text = lower(hex(x))
to_number(text, text) = @to_number
pg_size_pretty(int|numeric) text = pretty_size(x)
greatest least(same...)

||(text, text) text
||(bytea, bytea) bytea
||(json, json) jsonb = @json ||
|| array_cat(array, array) = CASE WHEN x IS NOT NULL OR y IS NOT NULL THEN list_concat(x, y) END
|| array_append(array, element) = list_concat(x, [y])
|| array_prepend(element, array) = list_concat([x], y)
||(printed, printed) text
concat(output...) text
concat_ws(text, output...) text
format(text, any?...) text = @format
length char_length character_length(text) int4 = length(x)
octet_length(text) int4 = strlen(x)
length octet_length(bytea) int4 = octet_length(x)
bit_length ascii(text) int4 = native
bit_length(bytea) int4 = 8 * octet_length(x)
lower initcap md5(text) text
upper(text) text = CASE WHEN contains(x, 'ß') THEN text_operation('upper', [x]) ELSE native END
reverse(text) text = CASE WHEN is_ascii(x) THEN native ELSE text_operation('reverse', [x]) END
chr(int4) text
ltrim rtrim btrim trim(text, text) text
ltrim(text) text = ltrim(x, ' ')
rtrim(text) text = rtrim(x, ' ')
btrim trim(text) text = trim(x, ' ')
left right repeat(text, int) text
lpad(text, int) text = lpad(x, y::INTEGER, ' ')
rpad(text, int) text = rpad(x, y::INTEGER, ' ')
lpad rpad(text, int4, text) text = CASE z WHEN '' THEN left(x, (y + abs(y)) // 2) ELSE native END
replace translate(text, text, text) text
strpos position(text, text) int4 = native
starts_with ^@(text, text) bool
substring(text, regex) text = @first_match
substring substr(text, int) text = substring(x, CASE WHEN y < 1 THEN 1 ELSE y END)
substring substr(text, int, int) text = CASE WHEN z < 0 AND x || y IS NOT NULL
    THEN error('SQLSTATE 22011: negative substring length not allowed')
    WHEN y < 1 THEN left(x, CASE WHEN y + z < 1 THEN 0 ELSE y + z - 1 END) ELSE native END
overlay(text, text, int, int) text = left(x, at_least(z, 1) - 1) || y || substr(x, greatest(z + u, 1) + 0 * u)
overlay(text, text, int) text = left(x, at_least(z, 1) - 1) || y || substr(x, z + length(y))
split_part(text, text, int) text = CASE WHEN x IS NULL OR y IS NULL OR z IS NULL THEN NULL
    WHEN z = 0 THEN error('SQLSTATE 22023: field position must not be zero')
    WHEN y <> '' THEN native WHEN abs(z) = 1 THEN x ELSE '' END
string_to_array(text, text) texts = CASE WHEN x = '' THEN [] WHEN y = '' AND x <> '' THEN [x]
    ELSE string_split(x, coalesce(y, '')) END
~~ !~~ ~~* !~~*(text, text) bool = @like
~~_any !~~_any ~~*_any !~~*_any ~~_all !~~_all ~~*_all !~~*_all(text, texts) bool = @quantified_like
similar_to(text, similar) bool = @matches
regexp_like(text, regex) bool = @matches
regexp_like(text, regex, flags) bool = @matches
regexp_match(text, regex) texts = @matched_groups
regexp_match(text, regex, flags) texts = @matched_groups
regexp_replace(text, regex, replacement, flags?) text
regexp_replace(text, regex, replacement, int) text = postgres_regexp_replace(x, y, z, u)
regexp_replace(text, regex, replacement, int, int) text = postgres_regexp_replace(x, y, z, u, v)
regexp_replace(text, regex, replacement, int, int, flags) text = postgres_regexp_replace(x, y, z, u, v, w)
regexp_count(text, regex, int?, flags?) int4
regexp_instr(text, regex, int?, int?, int?, flags?) int4
regexp_split_to_array(text, regex, flags?) texts = @split
regexp_split_to_table(text, regex, flags?) text = @split

md5(bytea) text
sha256(bytea) bytea = unhex(native)
encode(bytea, text) text = CASE WHEN lower(y) = 'hex' THEN lower(hex(x))
    WHEN lower(y) <> 'base64' THEN error('SQLSTATE 0A000: encode supports only hex and base64')
    WHEN y IS NOT NULL THEN regexp_replace(base64(x), '[^=]{76}', '\0' || chr(10), 'g') END
decode(text, text) bytea = CASE WHEN lower(y) = 'base64' THEN from_base64(regexp_replace(x, '\s', '', 'g'))
    WHEN lower(y) <> 'hex' THEN error('SQLSTATE 0A000: decode supports only hex and base64')
    WHEN y IS NOT NULL THEN from_hex(text_operation('bytea', ['\x' || x])) END
convert_to(text, text) bytea
convert_from(bytea, text) text = decode(if_utf8(x, y))
length(bytea, text) int4 = length(decode(if_utf8(x, y)))
get_bit set_bit bit_count(bytea, int?...) = @refused use encode

+ -(date, int4) date
+ -(date|timestamp|time|interval, interval)
+ -(timestamptz, interval) = @add_interval
+(interval, date|timestamp|time)
+(interval, timestamptz) = @add_interval
+(int4, date) date
+(date, time) timestamp
+(time, date) timestamp
-(interval) interval
-(date, date) int4 = CASE WHEN isinf(x) OR isinf(y) THEN error('SQLSTATE 22008: cannot subtract infinite dates')
    ELSE native END
-(timestamp, timestamp) interval
-(timestamptz, timestamptz) interval = timezone('UTC', x) - timezone('UTC', y)
*(interval, float) interval
*(float, interval) interval
//(interval, float) interval = CASE WHEN year(x) = 0 AND month(x) = 0 AND abs(y) BETWEEN 0.001 AND 1000000
    THEN to_days(trunc(day(x) / y::DOUBLE)::INTEGER) + to_microseconds(
    (epoch_us(x - to_days(day(x))) / y::DOUBLE + (day(x) / y::DOUBLE % 1 * 86400000000)::BIGINT)::BIGINT)
    ELSE divide_interval(x, y) END
age(timestamptz, timestamptz) interval = @age
age(timestamp, timestamp) interval = @age
age(timestamptz|timestamp) interval = @age_today
extract date_part(text, timestamptz|timestamp|date|time|timetz|interval) = @extract
date_trunc(text, timestamptz) timestamptz = @date_trunc
date_trunc(text, timestamp) timestamp = @date_trunc
date_trunc(text, timestamptz, zone) timestamptz = @date_trunc
date_trunc(text, interval) interval
date_bin(interval, timestamptz, timestamptz) = CASE WHEN isinf(y) AND x IS NOT NULL AND isinf(z) THEN y
    ELSE timezone('UTC', date_bin(x, timezone('UTC', y), timezone('UTC', z))) END
date_bin(interval, timestamp, timestamp) timestamp = CASE WHEN isinf(y) AND x IS NOT NULL AND isinf(z) THEN y
    ELSE native END
timezone(zone, timestamptz|timestamp)
isfinite(date|timestamp|timestamptz) bool
make_date(int4, int4, int4) date = make_date(at_least(x, 1), y, z)
make_time(int4, int4, float) time
make_timestamp(int4, int4, int4, int4, int4, float) timestamp = make_timestamp(at_least(x, 1), y, z, u, v, w)
make_timestamptz(int4, int4, int4, int4, int4, float) timestamptz = make_timestamp(at_least(x, 1), y, z, u, v, w)
make_timestamptz(int4, int4, int4, int4, int4, float, text) timestamptz = timezone(
    text_operation('zone of timestamp', [t]), make_timestamp(at_least(x, 1), y, z, u, v, w))
to_timestamp(float) timestamptz
to_timestamp(text, fields) timestamptz = @parsed_time
to_date(text, fields) date = @parsed_time
to_char(timestamptz|timestamp|date, text) text = @to_char
to_char(float|interval, text) = @refused use round, printf or extract
now transaction_timestamp() timestamptz
statement_timestamp clock_timestamp() timestamptz = now()

host(inet) text = split_part(x, '/', 1)
masklen(inet) int4 = CASE WHEN contains(x, '/') THEN split_part(x, '/', 2)::INTEGER
    ELSE 32 + 96 * contains(x, ':')::INTEGER END
family(inet) int4 = 4 + 2 * contains(x, ':')::INTEGER
<<=(inet, inet) bool = starts_with(inet_network(x), inet_network(y))
>>=(inet, inet) bool = starts_with(inet_network(y), inet_network(x))
<<(inet, inet) bool = starts_with(inet_network(x)[:-2], inet_network(y))
>>(inet, inet) bool = starts_with(inet_network(y)[:-2], inet_network(x))

[](array, int) = @element
cardinality(array) int4 = @cardinality
array_length(array, int) int4 = @array_length
array_position(array, element) int4
array_position(array, element, int) int4 = CASE WHEN z IS NULL THEN error('SQLSTATE 22004: the position is null')
    ELSE list_position(x[greatest(z, 1):], y) + greatest(z, 1) - 1 END
array_remove(array, element)
array_to_string(texts, text) text = CASE WHEN x IS NOT NULL AND y IS NOT NULL THEN coalesce(native, '') END
array_to_string(texts, text, text) text = CASE WHEN y IS NOT NULL
    THEN array_to_string(list_transform(x, lambda one: coalesce(one::VARCHAR, z)), y) END
&&(array, array) bool
@>(array, array) bool = CASE WHEN x IS NOT NULL THEN native AND list_count(y) = len(y) END
<@(array, array) bool = CASE WHEN y IS NOT NULL THEN native AND list_count(x) = len(x) END
unnest(array)
generate_series(int, int)
generate_series(int, int, int) = generate_series(x, y, CASE z WHEN 0 THEN error('SQLSTATE 22023: step 0') ELSE z END)
generate_series(timestamptz, timestamptz, interval) = @zoned_series
generate_series(timestamp, timestamp, interval)

-> ->>(json, text|int) = @member
#> #>>(json, texts) = @path_array
#-(json, texts) jsonb = @json #-
-(json, text|int|texts) jsonb = @json -
@>(json, json) bool = @contains
<@(json, json) bool = @json <@
? jsonb_exists(json, text) bool = @has_key
?| jsonb_exists_any(json, texts) bool = @json ?|
?& jsonb_exists_all(json, texts) bool = @json ?&
jsonb_set(json, texts, json, bool?) jsonb = @json set
json_typeof jsonb_typeof(json) text = @json typeof
json_array_length jsonb_array_length(json) int4 = CASE WHEN starts_with(x::VARCHAR, '[') THEN json_array_length(x)
    ELSE json_operation('array_length', [x::VARCHAR])::INTEGER END
jsonb_strip_nulls(json) jsonb = @json strip_nulls
json_strip_nulls(json) = @strip_nulls
json_extract_path jsonb_extract_path json_extract_path_text jsonb_extract_path_text(json, printed...) = @path
to_json to_jsonb row_to_json array_to_json json_agg jsonb_agg(any) = @build_json
json_object_agg jsonb_object_agg(any, any) = @build_json
json_build_array jsonb_build_array json_build_object jsonb_build_object(any?...) = @build_json
json_object(texts) = @refused use json_build_object
json_object(any, any) = @json_object

count(any?) int
sum(int4) int = native
sum(float4) float4 = native
sum(int) = native::DECIMAL(38, 0)
sum(numeric|float)
sum avg(interval) interval = @interval_sum
avg(int|numeric) = @arithmetic
avg stddev stddev_samp variance var_samp(float) float
stddev_pop var_pop(float) float = @population
covar_pop covar_samp regr_avgx regr_avgy regr_sxy(float, float) float
corr regr_intercept regr_r2 regr_slope regr_sxx regr_syy(float, float) float = @regression
regr_count(float, float) int = native
min max(same)
array_agg first_value last_value(any)
lag lead(any, int4?)
lag lead(any, int4, any) = @default
nth_value(any, int4) = @position
ntile(int4) int4 = native
bit_and bit_or bit_xor(int)
bool_and bool_or(bool) bool
every(bool) bool = @every
string_agg(text, text) text = @separator
string_agg(bytea, bytea) bytea = @joined_bytes
quantile_cont(any, any?) = @percentile
setval(text, int, bool?) int
uuid_generate_v4() uuid = gen_random_uuid()
gen_random_uuid() uuid
pg_typeof(any) = @type_name
"""

# PostgreSQL lacks these overloads of the same names, so only duckdb's meaning can be intended.
DUCKDB_ONLY = """
round trunc(float, int)
length(array)
array_length(array)
"""
