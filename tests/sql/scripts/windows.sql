SET TIME ZONE 'Europe/Berlin'
CREATE TABLE readings (id int PRIMARY KEY, n bigint, price numeric(8, 2), share float8, seen timestamptz, wait interval, note text, data bytea, doc jsonb, code char(3), tags text[])
INSERT INTO readings VALUES (1, 7, 1.50, 1e15, '2020-10-24 02:30+02', '14 months 3 hours', 'straße', '\x00ff', '{"a": 1.0}', 'a', '{a,"b c"}'), (2, 2, 2.25, 3, '2020-10-27 00:00+01', '1 day', 'b', '', '{"a": 1}', 'b', '{}')
SELECT lag(seen) OVER (ORDER BY id) + interval '1 day', lead(seen) OVER (ORDER BY id) - seen FROM readings ORDER BY id
SELECT first_value(seen) OVER (PARTITION BY id) IN (SELECT date '2020-10-27') FROM readings ORDER BY id
SELECT day FROM (SELECT seen, lead(seen) OVER (ORDER BY id) AS until FROM readings) AS spans, generate_series(seen, until, '1 day') AS day
SELECT sum(n) OVER (ORDER BY id) / 2 = 3.5, rank() OVER (ORDER BY id) / 2, round(sum(price) OVER (PARTITION BY id) / 7, 16) FROM readings ORDER BY id
SELECT round(100 * price / sum(price) OVER (PARTITION BY n > 0), 2), round(avg(price) OVER (ORDER BY id ROWS 1 PRECEDING), 2) FROM readings ORDER BY id
SELECT (lag(share) OVER (ORDER BY id))::text, (lag(wait) OVER (ORDER BY id))::text, (lag(data) OVER (ORDER BY id))::text FROM readings ORDER BY id
SELECT (lag(tags) OVER (ORDER BY id))::text, upper(lag(note) OVER (ORDER BY id)) FROM readings WHERE id = 2
SELECT lag(doc) OVER (ORDER BY id) = doc, lag(doc) OVER (ORDER BY id) -> 'a', lag(code) OVER (ORDER BY id) = 'a  ' FROM readings ORDER BY id
SELECT lag(code) OVER (ORDER BY id), min(code) OVER (ORDER BY id RANGE BETWEEN 1 PRECEDING AND CURRENT ROW EXCLUDE CURRENT ROW) FROM readings ORDER BY id
SELECT extract(epoch FROM seen - lag(seen) OVER (ORDER BY id)), lag(wait) OVER (ORDER BY id) / 2 FROM readings ORDER BY id
SELECT repeat('a', (row_number() OVER (ORDER BY id))::int), 'row ' || row_number() OVER (ORDER BY id), row_number() OVER (ORDER BY id) % 2 FROM readings ORDER BY id
SELECT seen::date - (row_number() OVER (ORDER BY id))::int, seen - row_number() OVER (ORDER BY id) * interval '1 day' FROM readings ORDER BY id
SELECT id FROM (SELECT id, row_number() OVER (PARTITION BY code ORDER BY seen DESC) AS place FROM readings) AS ranked WHERE place = '1' ORDER BY id
SELECT (array_agg(DISTINCT note))::text, (array_agg(DISTINCT seen))[1] + interval '1 day', (array_agg(DISTINCT share))[1]::text FROM readings
SELECT (ARRAY(SELECT note FROM readings ORDER BY id))::text, (ARRAY(SELECT seen FROM readings ORDER BY id))[1] + interval '1 day'
SELECT ARRAY(SELECT doc FROM readings ORDER BY id), ARRAY(SELECT '10.0.0.1'::inet), ARRAY(SELECT 'a'), ARRAY(SELECT n FROM readings WHERE false)
SELECT array_to_string(ARRAY(SELECT share FROM readings ORDER BY id), ',')
SELECT ARRAY(SELECT price FROM readings ORDER BY id) || 3.75, ARRAY(SELECT id FROM readings ORDER BY id) = '{1,2}', to_json(ARRAY(SELECT note FROM readings ORDER BY id)), ARRAY(SELECT (id, note) FROM readings ORDER BY id)
SELECT mode() WITHIN GROUP (ORDER BY code), percentile_disc(ARRAY[0.5, 1]) WITHIN GROUP (ORDER BY note), nullif(min(code), 'b') FROM readings
SELECT wide / lag(wide) OVER (ORDER BY id), wide * lag(wide) OVER (ORDER BY id) FROM (SELECT id, price::numeric(38, 18) AS wide FROM readings WHERE id = 1) AS s
SELECT to_json(ARRAY(SELECT price FROM readings ORDER BY id)), to_json(array_agg(DISTINCT seen)), to_json(array_agg(wait ORDER BY id)), to_jsonb(array_agg(data ORDER BY id)), to_json(array_agg(doc ORDER BY id)) FROM readings
SELECT array_to_json(ARRAY(SELECT r FROM (SELECT id, price, ARRAY[seen, NULL] AS times FROM readings ORDER BY id) AS r)), to_json(ARRAY(SELECT ROW(id, note) FROM readings ORDER BY id))
SELECT to_json(ARRAY[ARRAY[1.5, NULL], ARRAY[2.5, 3.5]]), to_json(ARRAY[ARRAY[1], ARRAY[2]]), to_json('{}'::numeric[]), to_json(NULL::date[]), json_build_object('a', ARRAY[1e15::float8, 'NaN']), to_json(ARRAY[time '10:00'])
SELECT v, places, round(v, places)::float8, trunc(v, places)::float8 FROM (VALUES (1250.455), (-1250.455), (0.004), (NULL)) AS a (v), (VALUES (-4), (-2), (0), (2), (3), (9), (NULL)) AS b (places) ORDER BY 1, 2
SELECT round(price / lag(price) OVER (ORDER BY id), (SELECT 1))::float8, round(price, NULL), round(price, 2 - 1) FROM readings ORDER BY id
DROP TABLE readings
CREATE TABLE ranked (id int PRIMARY KEY, d date, s text, a int[], b boolean, v interval, j jsonb)
INSERT INTO ranked VALUES (1, '2024-02-29', '7', '{1,2}', true, '25 hours', '["z"]'), (2, '2023-01-01', '10', '{}', false, '24 hours', '[1, 2]'), (3, '2024-12-30', 'x', NULL, NULL, NULL, NULL), (4, NULL, NULL, '{3,NULL}', true, '1 day', '10')
SELECT rank() OVER (ORDER BY extract(year FROM d)), count(*) OVER (PARTITION BY to_char(d, 'YYYY')) FROM ranked ORDER BY id
SELECT extract(year FROM d), rank() OVER (ORDER BY extract(year FROM d) DESC) FROM ranked GROUP BY extract(year FROM d) ORDER BY 1
SELECT id, rank() OVER (ORDER BY s::int) FROM ranked WHERE id <> 3 ORDER BY id
SELECT id, rank() OVER (ORDER BY s::int) FROM ranked ORDER BY id
SELECT array_agg(DISTINCT extract(year FROM d) ORDER BY extract(year FROM d)) FROM ranked
SELECT 1 = ANY (lag(a) OVER (ORDER BY id)), id <> ALL (lead(a, 2) OVER (ORDER BY id)), 2 > ANY (first_value(a) OVER (ORDER BY id DESC)) FROM ranked ORDER BY id
SELECT 4 = ANY (ARRAY[count(*)]), 1 <> ALL (array_agg(1)), (SELECT 4) = ANY (array_agg(id)) FROM ranked
SELECT '[1.0, 2]' = ANY (array_agg(j) OVER (ORDER BY id)) FROM ranked ORDER BY id
SELECT every(b) FILTER (WHERE id <> 2), every(DISTINCT b) FROM ranked
SELECT every(b) OVER (ORDER BY id) FROM ranked ORDER BY id
SELECT greatest(j, '[3]', '9'), least(j, NULL, '[3]'), greatest(j, j), least(v, '1 day'), greatest(interval '1 day', v) FROM ranked ORDER BY id
SELECT greatest(max(v), (SELECT min(v) FROM ranked WHERE id = 1)), least(jsonb_agg(id ORDER BY id), '[5]') FROM ranked
SELECT gcd(id, 2) + 2147483646 FROM ranked
SELECT pg_typeof(gcd(id, 2)), pg_typeof(lcm(id, 2::bigint)) FROM ranked WHERE id = 1
DROP TABLE ranked
