CREATE TABLE m (id int PRIMARY KEY, r real, n numeric(8, 2), i interval, s text, a int[], v varchar(5)[], j jsonb)
INSERT INTO m VALUES (1, 0.1, 0.1, '1 mon', 'a b', '{1,2,3}', '{a}', '{"a": {"p": 1.10}, "/b": [12345678901234567890.5]}'), (2, 16777216, 2, '1 day 1 s', '', '{}', '{}', '{"a": {"p": 1.5}}'), (3, NULL, NULL, '-25 hours', NULL, NULL, NULL, NULL)
SELECT r = 0.1, r = '0.1', r > 0.1, r IN (0.1), r IN (0.1, 0.2), r IN (n, 0.2), r BETWEEN '0.1' AND 1, r = 16777217, nullif(r, 0.1) IS NULL FROM m ORDER BY id
SELECT r = ANY(ARRAY[0.1]), r = ANY('{0.1}'), r IN (SELECT 0.1), n IN (SELECT r FROM m), CASE r WHEN 0.1 THEN 1 END FROM m ORDER BY id
DELETE FROM m WHERE r = 0.1
SELECT avg(i), avg(DISTINCT i), avg(i) FILTER (WHERE id > 9), interval '49 mons' / 49, interval '1 mon 6 days' / -7 FROM m
SELECT avg(i) OVER (ORDER BY id), lag(id, 1, 0.5) OVER (ORDER BY id) = 0.5, lead(s, 1, 'z') OVER (ORDER BY id) FROM m ORDER BY id
SELECT (id * 5, s), (id, i) || 'x', ARRAY[(id, s)], to_json((id, s)), ROW(NULL, a) FROM m ORDER BY 1 DESC
SELECT p, p::text, (p).s FROM m LEFT JOIN (SELECT id, s, j FROM m) p ON p.id = m.id + 1 ORDER BY m.id
SELECT array_agg(p ORDER BY id), array_agg(DISTINCT 5 - id), string_agg(DISTINCT s, ','), array_agg(DISTINCT 'a'::text), string_agg(DISTINCT 'a', ','), char 'abc' FROM (SELECT id, s FROM m) p
SELECT a[-1:2], a[2:-1], a[:2], a[id:], a[NULL:1], a[0:0], 1e-1 + 2e-1 = 0.3, 1.5e3 FROM m ORDER BY id
SELECT v, v::text, v[1] || 'x', v @> '{a}', 'a' = ANY(v), array_append(v, 'b'), array_to_string(v, ','), v = '{}', to_json(v) FROM m ORDER BY id
SELECT j -> 'a', j ->> 'a', j -> 'a' ->> 'p', j -> '/b' -> 0, j -> '/b' ->> -1, j -> 'a' -> 'p' -> 'x' -> 'y' ->> 'z' FROM m ORDER BY id
SELECT j -> 'a' ->> 'p', count(*) FROM m GROUP BY j -> 'a' ->> 'p' ORDER BY 1
SELECT * FROM (SELECT s, id FROM m) a JOIN (SELECT n, id FROM m) b USING (id) ORDER BY id
SELECT *, 1 FROM (SELECT s, id FROM m) a NATURAL FULL JOIN (SELECT n, id + 1 AS id FROM m) b ORDER BY id
SELECT * FROM (SELECT 7 AS id) c, (SELECT s, id FROM m) a RIGHT JOIN (SELECT n, id + 1 AS id FROM m) b USING (id) ORDER BY 2
SELECT 10 UNION SELECT '9' UNION SELECT NULL ORDER BY 1
SELECT '2024-07-01 10:00:00 PST'::timestamptz, '2024-07-01 10:00 CET'::timestamptz, '2024-07-01 10:00 CET'::timestamp, * FROM generate_series('2024-01-31'::timestamp, '2024-03-30', '1 mon')
DROP TABLE m
