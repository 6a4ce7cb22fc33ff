CREATE TABLE notes (id int PRIMARY KEY, n int, hex text, made date, total numeric(10, 2), code char(4), doc jsonb, f float8)
INSERT INTO notes VALUES (1, 7, '6162', '2025-03-09', 100, 'a', '{"a": {"b": 2}}', 3), (2, NULL, '', NULL, NULL, NULL, NULL, 0.5)
SELECT decode(hex, 'hex') = '\x6162', length(decode(hex, 'hex')), decode(hex, 'hex')::text, round(n, 2), round(n, 2) / 2 = 3.5 FROM notes ORDER BY id
SELECT 'é', extract(year FROM made) || '-' || lpad(extract(month FROM made)::text, 2, '0'), date_part('day', made) / 2 FROM notes ORDER BY id
WITH RECURSIVE y (n, v) AS (SELECT 0, 100::numeric UNION ALL SELECT n + 1, v * 1.004 FROM y WHERE n < 12) SELECT round(max(v), 8) FROM y
WITH RECURSIVE y (v) AS (SELECT 1 UNION ALL SELECT v * 1.5 FROM y WHERE v < 9) SELECT * FROM y
SELECT hex, code, hex = 'a ' FROM (SELECT code AS hex, hex AS code, id FROM notes) s ORDER BY id
SELECT (SELECT f || '' FROM (VALUES (1)) v (n) WHERE n = id), doc ->> 'a', ARRAY[f]::text FROM notes ORDER BY id
SELECT upper(hex), substr(hex, n - 7, 2), count(*) FROM notes GROUP BY upper(hex), substr(hex, n - 7, 2) ORDER BY upper(hex)
SELECT DISTINCT upper(split_part(upper(substr(hex, 2, 9)), '2', 1)) FROM notes GROUP BY upper(split_part(upper(substr(hex, 2, 9)), '2', 1)) ORDER BY 1
SELECT upper(unnest(ARRAY[hex, 'b'])), upper((SELECT max(hex) FROM notes)), upper(max(hex) OVER ()) FROM notes ORDER BY 1
SELECT a.id, l.x::text FROM notes a JOIN notes b USING (id), LATERAL (SELECT b.f * 2 AS x) l ORDER BY 1
SELECT ARRAY[n] @> '{7}', ARRAY[hex] && '{6162}', ARRAY[n] || '{1}', '7' = ANY(ARRAY[n]), ARRAY[]::int[] FROM notes ORDER BY id
SELECT extract(day FROM made) * interval '1 hour', made + extract(dow FROM made)::int, '2024-01-01 10:00:00.56'::timestamptz(1) FROM notes ORDER BY id
SELECT regr_slope(f, id), var_samp(f), corr(f, 1), string_agg(hex, ',' ORDER BY id) FROM notes WHERE id > 0
SELECT code = ANY('{"a  "}'), array_to_string(ARRAY[n > 0], ','), array_to_string((SELECT array_agg(f ORDER BY f) FROM notes), ',') FROM notes ORDER BY id
DROP TABLE notes
SELECT 1 AS x, 2 AS x ORDER BY x
SELECT 1 AS x, 1 AS x ORDER BY x
SELECT 1 AS x, 2 AS x UNION SELECT 3, 4 ORDER BY x
CREATE TABLE twins (id int PRIMARY KEY, n int, doc jsonb, plain json)
INSERT INTO twins VALUES (1, 2, '{"$": 1, "$.a": 2, "$[0]": 3, "a": 4}', '{"$": 1, "$.a": 2, "/a": 3, "a": 4}'), (2, 1, '{"a": 5}', '[6]')
SELECT id, n AS id FROM twins WHERE id IN (1, 2) ORDER BY id
SELECT a.id, b.id FROM twins a JOIN twins b ON a.n = b.id ORDER BY id
SELECT a.id, b.id FROM twins a JOIN twins b ON a.n = b.id ORDER BY b.id
SELECT *, n AS id FROM twins ORDER BY id
SELECT *, id, twins.id, id::int FROM twins ORDER BY id
SELECT id, id::text FROM twins ORDER BY id
SELECT max(id), max(n) FROM twins ORDER BY max
SELECT max(id) AS m, MAX(twins.id) AS m FROM twins ORDER BY m
SELECT DISTINCT ON (id) id, n AS id FROM twins
SELECT id, b.id FROM twins a RIGHT JOIN twins b USING (id) ORDER BY id
SELECT * FROM (SELECT id + 1, n, 'a', n * 2 FROM twins) AS s ORDER BY 1
SELECT "?column?", row_to_json(s) FROM (SELECT id + 1 FROM twins) AS s ORDER BY 1
WITH s AS (SELECT 1 UNION SELECT 2) SELECT 0, s.*, 3 AS z FROM s ORDER BY 2
SELECT * FROM (SELECT 1, 2) AS s (a), (SELECT * FROM (SELECT 3, 4) AS u) AS v
SELECT (SELECT 1), (SELECT 1)::text, (SELECT 1::bigint)
SELECT doc #> '{$}', doc #>> '{$.a}', plain #>> '{$.a}', plain #>> '{/a}' FROM twins ORDER BY id
DROP TABLE twins
