CREATE TABLE edges (id int PRIMARY KEY, b int, c char(3), t text, data bytea, doc json, took interval, day date); CREATE INDEX ON edges (c)
INSERT INTO edges VALUES (1, 5, 'a', 'a', '\x01ff', '{"k":{"n":1.50, "m" : [1e2,"é"]},"k2":null, "z": "s","z":"t"}', '1 year 2 mons 1 day 02:03:04.56', 'infinity'), (2, 6, 'b ', '0044-03-15 BC', '\x41', NULL, '-14 mons -02:03:04.55', '2026-01-02')
SELECT id, b, c, t, grouping(id, b, c) FROM edges GROUP BY GROUPING SETS ((id, b), (id, c)) ORDER BY 1, 5
SELECT id, e.b AS other, t, sum(b) FROM edges e GROUP BY id, ROLLUP (other) ORDER BY 1, 2
SELECT id, b AS t FROM edges GROUP BY id, t ORDER BY 1
SELECT id, b + 1, b FROM edges GROUP BY id, ROLLUP (b + 1) ORDER BY 1, 2
SELECT id FROM edges WHERE c = 'a '::char(3)
SELECT c = 'a '::bpchar, c IN (CAST('b  x' AS character(3)), char(2) 'c'), t = 'a '::char(2), c < 'a '::char(3), t::char(4) = 'a ', t::bpchar = 'a ', c = char 'a ' FROM edges ORDER BY id
SELECT c = ANY (ARRAY['a '::char(3)]), c = ANY (ARRAY['a '::bpchar]), c = ANY ('{"a "}'::bpchar[]), c = ANY ('{"a "}'), nullif(c, 'a '::char(3)) IS NULL, CASE c WHEN 'a '::char(2) THEN 1 END FROM edges ORDER BY id
SELECT id FROM edges JOIN (VALUES ('b '::char(2))) v (c) USING (c)
SELECT 'a'::char(3), 'abc'::char, 12::char(3), 'a '::bpchar, 'a '::char(3) || 'b', length('a '::char(3)), 'a '::char(3)::text, NULL::char(2), 'a'::national character(2), 'a '::character varying(3)
SELECT 'a '::char(2) LIKE 'a ', 'a '::char(2) ~ ' $', octet_length('a '::char(2)), concat('a '::char(2), 'b'), to_json('a '::char(2)), ARRAY['a '::char(2)], ROW('a '::char(2), 1)
SELECT t::char(1), count(*), max(t::char(2)) FROM edges GROUP BY t::char(1) ORDER BY 1
SELECT date_part('year', day), date_part('epoch', day), date_part('month', day), extract(day FROM day), date_part('year', '-infinity'::timestamp) FROM edges ORDER BY id
SELECT '0044-03-15 12:00 BC'::timestamp, '0044-03-15 bc'::date, '0044-03-15 12:00:00+02 BC'::timestamptz, '0044-03-15 BC 12:00'::timestamp
SELECT t::date, t::timestamp, t::date::text, t::timestamp::text, extract(year FROM t::date), date_part('year', t::date) FROM edges WHERE id = 2
SELECT '24:00'::time, ARRAY['24:00'::time, NULL, '1:00']
SELECT ARRAY[['p'], ['q']]::text[], ARRAY[[1], [2]]::bigint[], ARRAY[[1], [2]]::text[]
SELECT substring('item' FROM 'item(-[0-9]+)?'), substring('item' FROM 'item(x*)'), substring('' FROM '(x*)'), substring('ab' FROM '($)')
SELECT regexp_split_to_array(s, p) FROM unnest(ARRAY['a,b', ',a,,é,', '', ',', NULL]) s, unnest(ARRAY[',?', ',*', ',', '', '^', '$', '^.', NULL]) p ORDER BY s, p
SELECT regexp_split_to_table('aXb', 'x?', 'i'), regexp_split_to_array('aXb', 'x?', 'i'), regexp_split_to_table('a b', '\s*')
SELECT doc #>> '{k}', doc #> '{k,m}', doc #> '{k,m,-2}', doc #>> '{k,m,1}', doc #>> '{k2}', doc #> '{k2}', doc #> '{z}', doc #> '{z,0}', doc #> '{}', json_extract_path_text(doc, 'k', 'n') FROM edges ORDER BY id
SELECT id, e.* FROM edges, json_each(doc) e
SELECT * FROM json_each_text(' { "b" : [1,2] , "a":"x", "a": null } '), json_each('{"c": {}}')
SELECT json_array_elements('[{"b":1,"a":2}, 1e2, null]'), json_array_elements_text('[[ ],"a",null]'), json_object_keys('{"b":1,"b":2}'), json_array_elements('[ ]')
SELECT json_array_elements('{}')
SELECT string_agg(data, '' ORDER BY id), string_agg(data, '\x00' ORDER BY data DESC), string_agg(DISTINCT data, NULL) FROM edges
SELECT took::interval year, took::interval year to month, took::interval day, CAST(took AS interval day to hour), took::interval minute, took::interval second, took::interval(1), took::interval hour to second(0) FROM edges ORDER BY id
SELECT '5'::interval minute, interval '5' minute, '1.5'::interval day, '1:30'::interval minute to second, '1:30'::interval hour to minute, NULL::interval day
SELECT interval '5' minute, interval '1.5' second, interval '1' year, '2 days'::interval day AS days FROM edges WHERE id = 1
SELECT (SELECT own FROM (SELECT 7 AS id) x, (SELECT id AS own) y), (SELECT own FROM (SELECT 7 AS id) x, LATERAL /* ( */ ((SELECT id AS own)) y) FROM edges ORDER BY id
SELECT (SELECT own FROM (SELECT 7 AS id) x, (SELECT 1) z JOIN (VALUES (id)) y (own) ON true), (SELECT own FROM (SELECT 7 AS id) x, LATERAL (VALUES (id)) y (own)) FROM edges ORDER BY id
SELECT 'é', (SELECT own FROM (SELECT 7 AS id) x JOIN LATERAL (SELECT * FROM (SELECT id AS own) z) y ON true) FROM edges ORDER BY id
SELECT c IN (SELECT 'a '::bpchar), (c, id) IN (SELECT 'a '::char(3), 1), c BETWEEN 'a '::char(2) AND 'a ', coalesce(c, 'z'::char(1)) = 'a ', 'a '::bpchar = ANY (ARRAY['a ']::bpchar[]), 'a '::bpchar = ANY ('{"a "}') FROM edges ORDER BY id
SELECT t::char(1) LIKE 'a', concat(t::char(1), '!'), ARRAY[t::char(1)], to_json(t::char(1)), count(*) FROM edges GROUP BY t::char(1) ORDER BY 2
SELECT '{"a "}'::bpchar[], ARRAY['a '::char(2), 'b '], coalesce(NULL::bpchar, 'a '), 'a '::bpchar::char(1), true::char(1), 1.50::char(4), '12'::char(3)::int
SELECT array_agg(DISTINCT t::char(1) ORDER BY t::char(1)), array_agg(DISTINCT t::char(1)), string_agg(DISTINCT data, '' ORDER BY data) FROM edges
SELECT day::text, count(*), date_part('year', max(day)) FROM edges GROUP BY day::text ORDER BY day::text
SELECT extract(year FROM day), extract(epoch FROM min(day)), max(day)::text, (lag(min(day)) OVER ())::text FROM edges WHERE id = 2 GROUP BY extract(year FROM day)
SELECT (SELECT max(day) FROM edges)::text, extract(year FROM (SELECT min(day) FROM edges)), generate_series(timestamp '2026-01-01', '2026-01-02', '1 day')::text
ALTER TABLE edges ADD code char(2) DEFAULT 'x'::bpchar CHECK (code <> 'y '::char(2)), ADD wait interval DEFAULT '5'::interval minute
INSERT INTO edges (id, c, t, took) VALUES (3, 'q '::char(2), 'q '::char(2), '7'::interval hour) RETURNING c, t, took, code, wait
UPDATE edges SET code = 'y'
DROP TABLE edges
SELECT ARRAY[[1, 2], [3, 4]] @> ARRAY[4, 1], ARRAY[[1, 2], [3, 4]] && ARRAY[[2, 9]], array_to_string(ARRAY[[1, 2], [3, NULL]], '-'), length(t::bpchar), upper('a '::bpchar) || '!', pg_size_pretty(id * 20000::bigint) FROM edges ORDER BY id
SELECT to_json(day)::text, to_json('0044-03-15 BC'::date)::text, jsonb_build_object(timestamp '2024-02-29 10:20', 1), extract(decade FROM day), date_trunc('century', day::timestamp)::text FROM edges WHERE isfinite(day) ORDER BY id
SELECT timestamptz '2024-03-31 12:00+00' - interval '1 month 1 day', interval '-1 month -1 day' + timestamptz '2024-03-31 12:00+00', timestamptz '2024-03-31 12:00+00' - id * interval '1 day', timestamptz '2024-03-31 12:00+00' - took, took + date '2024-03-31' FROM edges ORDER BY id
SELECT pg_typeof(NULL), pg_typeof('x'), pg_typeof('x' || 'y'), pg_typeof(x) FROM (SELECT 'x' AS x) AS s
SELECT pg_typeof(pg_typeof(0)), pg_typeof(pg_typeof(0)::text), pg_typeof('a'::varchar(2)), pg_typeof('{a}'::character varying[]), pg_typeof('a'::varchar::text), pg_typeof('a'::varchar || 'b'), pg_typeof(1::text)
SELECT last(p), age(p) + 1, row_to_json(p) FROM (SELECT 'Lee' AS last, 7 AS age, 5 AS row_to_json) AS p
SELECT last(p) FROM (VALUES ('Lee'), ('Kim')) AS p (last) ORDER BY 1
SELECT count(DISTINCT j), count(j) FROM (VALUES ('{"a": 1}'::jsonb), ('{"a": 1.0}'), ('null'), (NULL), ('"1"')) AS v (j)
SELECT quote_literal('a\b''c'), quote_literal('a'), parse_ident(' First . "Se.""cond " ')
SELECT e.id FROM ONLY public.edges e JOIN ONLY edges USING (id) WHERE e.id = 1
