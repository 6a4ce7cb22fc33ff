CREATE TABLE items (id int PRIMARY KEY, doc json, attrs jsonb, code char(5), typed varchar(5), name text, amount numeric)
INSERT INTO items VALUES (1, '{"v": 1.10, "sum": 12345678901234567.89, "role": "user", "role": "admin", "in": {"a" : [1e2, "\/"]}, "$": 1}', '{"size": 1, "o": {"a": [2.00]}}', 'ab', 'ab ', 'ab ', 0.1::float8 + 0.2), (2, '[ 1.50, {"a": 1} ]', '{"size": 1.0, "o": {"a": [2]}}', 'b', 'c', 'Mrs Smith', 2), (3, '"a"', '7', NULL, NULL, NULL, NULL)
SELECT doc ->> 'v', doc -> 'sum', doc ->> 'role', doc -> 'in', doc -> 'in' -> 'a' -> 1, doc -> 'in' -> 'a' ->> -1, doc -> '$', doc -> 0, doc ->> -1, doc -> '0', doc -> name FROM items ORDER BY id
SELECT attrs -> 0, attrs ->> -1, attrs -> 1, attrs -> 'size' -> 0 -> 0, attrs -> (id - 3), attrs -> 'o' -> 'a' ->> 0 FROM items ORDER BY id
SELECT attrs -> 'size', count(*) FROM items GROUP BY 1 ORDER BY 1
SELECT (i.attrs -> 'o')::text, count(attrs -> 'o') FROM items i GROUP BY attrs -> 'o' HAVING attrs -> 'o' ? 'a' ORDER BY attrs -> 'o'
SELECT attrs AS whole, attrs ->> 'size', count(*) FROM items GROUP BY whole ORDER BY whole
SELECT attrs, row_number() OVER (ORDER BY attrs) FROM items GROUP BY attrs ORDER BY attrs
SELECT i.*, count(*) FROM items i WHERE id = 3 GROUP BY id
SELECT count(*) FROM (SELECT DISTINCT attrs, id > 0 FROM items) s
SELECT DISTINCT attrs, id > 5 AS big FROM items WHERE id <> 2 ORDER BY big, attrs LIMIT 1
SELECT DISTINCT ON (attrs -> 'size') id FROM items ORDER BY attrs -> 'size', id DESC
SELECT code = typed, code = name, typed IN (code, 'x'), code < typed, pg_typeof(typed) FROM items ORDER BY id
SELECT a.id FROM items a JOIN (SELECT typed AS t FROM items) b ON a.code = b.t
SELECT code LIKE '%b', code LIKE 'ab___', 'ab' LIKE code, code ~ 'b$', concat(code, '|'), octet_length(code), to_json(code), code || '|' FROM items ORDER BY id
SELECT regexp_replace(name, '^(Mr|Mrs) ?', ''), substring(name FROM 'a|ab'), regexp_match('1.5x', '(?:\d+|\d+\.\d+)(x?)'), regexp_replace('ab', '(a)|(ab)c', '\1\2') FROM items ORDER BY id
SELECT count(*), sum(x) FROM unnest(ARRAY[[1, 2], [3, 4]]) x
SELECT unnest(ARRAY[[1, 2], [3, 4]]), 3 = ANY (ARRAY[[1, 2], [3, 4]])
SELECT x FROM unnest(ARRAY['10.0.0.1', '9.0.0.1']::inet[]) x ORDER BY x
SELECT x FROM (SELECT unnest(array_agg(a)) AS x FROM (VALUES ('10.0.0.1'::inet), ('9.0.0.1')) v (a)) s ORDER BY x
SELECT '2026-01-31 23:59:59.9999999'::timestamp, '2026-01-31T10:00:00.123456789Z'::timestamptz, '23:59:59.9999999'::time, '2026-01-31 23:59:59.9999999'::date
SELECT id FROM items UNION SELECT name FROM items
SELECT (name || ',]')::json FROM (SELECT '[1' AS name) s
SELECT amount::text, round(1000 * power(1.015, id), 2), (amount ^ 2)::numeric(9, 3), (amount / 7)::numeric(9, 3) FROM items ORDER BY id
SELECT (1e20 + 1)::numeric(38, 0), (2::numeric ^ 64 - 1)::numeric(38, 0), 1.5 ^ 2
SELECT id * 1e308::float8 FROM items
SET TimeZone = 'Europe/Berlin'
SELECT to_char(timestamptz '2026-07-01', 'HH24 TZ'), to_char(date '2026-01-01', 'TZ'), to_char(timestamp '2026-07-01', 'DD TZ')
SELECT to_timestamp('10:30', 'HH24:MI')::time, to_date('05.03', 'DD.MM'), to_char(to_date('3', 'MM'), 'Mon')
RESET TimeZone
DROP TABLE items
