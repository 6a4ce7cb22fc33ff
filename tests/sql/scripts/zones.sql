CREATE TABLE visits (id int PRIMARY KEY, seen timestamptz, due timestamptz DEFAULT '2020-03-31 12:00+00'::timestamptz - interval '1 month 1 day')
SET TIME ZONE 'GMT-05:30'
INSERT INTO visits VALUES (1, '2020-07-01 10:00'), (2, '2020-07-01 10:00Z'), (3, '2020-07-01')
SET TIME ZONE -0.5
INSERT INTO visits VALUES (4, '2020-07-01 10:00:00.5')
SET TIME ZONE 'CET'
INSERT INTO visits VALUES (5, '2020-07-01 10:00'), (6, '2020-07-01 10:00+02')
SET TIME ZONE 'EST5EDT'
INSERT INTO visits VALUES (7, '2020-11-01 01:30')
SET TIME ZONE 'Europe/Berlin'
INSERT INTO visits VALUES (8, '2020-07-01 10:00:00 UTC+3'::timestamptz), (9, '1880-01-01 10:00'), (10, '2020-07-01 00:00')
SELECT * FROM visits ORDER BY id
DELETE FROM visits WHERE seen IN (SELECT date '2020-07-01') RETURNING id
SELECT to_char(seen, 'OF'), seen AT TIME ZONE 'EST', '20000-07-01'::timestamptz FROM visits WHERE id = 9
DROP TABLE visits
SELECT name, utc_offset, is_dst FROM pg_timezone_names WHERE name IN ('Asia/Kolkata', 'UTC', 'PST') ORDER BY 1
SELECT generate_series FROM generate_series('2020-10-24 02:30'::timestamptz, '2020-10-26', '1 day')
SELECT g, g.g, g.* FROM generate_series('2020-10-24 02:30'::timestamptz, '2020-10-26', '1 day') AS g
SELECT g, ordinality FROM generate_series('2020-10-24 02:30'::timestamptz, '2020-10-26', '1 day') WITH ORDINALITY AS g
SELECT * FROM generate_series('2020-10-24 02:30'::timestamptz, '2020-10-25 02:45+02', '1 day') AS g (day)
SELECT series, g FROM (VALUES (1, '2000-01-01'::timestamptz)) AS v (series, instant), generate_series(instant, instant + '1 day', '1 day') AS g
SELECT count(*) FROM generate_series('2000-01-01'::timestamptz, '2000-03-01', '1 day 1 hour')
SELECT count(*) FROM generate_series('2000-01-01'::timestamptz, '2001-01-01', 2 * interval '1 hour')
SELECT g.g, '10:00:00 Z'::time FROM generate_series(date '2020-01-01', date '2020-01-02', '1 day') WITH ORDINALITY AS g
SELECT * FROM generate_series(now(), NULL, '1 day')
SELECT date_trunc('hour', 'infinity'::timestamptz), date_trunc('day', '-infinity'::timestamptz, 'Asia/Tokyo'), 'infinity'::timestamptz + '1 month 1 day 1 hour'
SELECT (1, 'a'::char(3)) IN (SELECT 1, 'a'::char(5)), (1, '{"a": 1}'::jsonb) IN (SELECT 1, '{"a": 1.0}'::jsonb), (1, 0.1::real) IN (SELECT 1, 0.1), (1, '2020-01-01') IN (SELECT 1, '2020-01-01'::timestamptz)
