CREATE TABLE moments (id serial PRIMARY KEY, a timestamp(3), b timestamptz(0), c time, d time(1) DEFAULT '9:30', e interval DEFAULT '90 min', f interval(2), g timestamp(6))
INSERT INTO moments (a, b) VALUES ('2025-01-01 10:00:00.1235', '2025-12-31 23:59:59.5+00'), ('1999-01-01 10:00:00.1235', '1999-12-31 23:59:59.5+02'), ('infinity', NULL) RETURNING a, b AT TIME ZONE 'UTC'
INSERT INTO moments (c, d) VALUES ('9:30', '9:30:01.25'), ('12:05 AM', '11:00 pm'), ('10:00:00.1234567', '2025-01-01 10:00+02'), ('0:0', NULL) RETURNING c, d
INSERT INTO moments (id, c) VALUES (0, '25:00')
INSERT INTO moments (id, c) VALUES (0, '')
INSERT INTO moments (c) VALUES (5)
INSERT INTO moments (e) VALUES ('1.5 years'), ('1.75 months'), ('-1.5 weeks'), ('1 day -02:03:04.5'), ('@ 3 days 4 hrs ago'), ('P1Y2M3DT4H5M6.5S'), ('1-2'), ('3 4:05:06'), ('-1-2 +3 -4:05'), ('7'), ('0'), ('1d 2h'), ('1 day, 0:00:01'), ('1 day'), ('24 hours'), ('100000 hours') RETURNING e
INSERT INTO moments (e) VALUES ('1 day 2 days')
INSERT INTO moments (e) VALUES ('soon')
INSERT INTO moments (e) VALUES ('1:70')
INSERT INTO moments (e) VALUES ('9999999999 days')
UPDATE moments SET f = '-1.005 s', c = c + interval '1 hour', e = e * 2 WHERE c > '9:00'
SELECT id, a, c, d, e, f FROM moments ORDER BY e, id
SELECT id FROM moments WHERE e = 'P1D' ORDER BY id
SELECT id FROM moments WHERE e > interval '1 mon' AND d = '09:30' ORDER BY id
SELECT min(c), max(e), count(DISTINCT e), sum(e), sum(f) FILTER (WHERE id = 1) FROM moments
SELECT a + e, c::text, e::text FROM moments WHERE id IN (1, 4, 9) ORDER BY id
SELECT a, c, d, e FROM moments WHERE id = 4
CREATE INDEX ON moments (a)
SELECT id FROM moments WHERE a = '2025-01-01 10:00:00.1236'
ALTER TABLE moments ALTER a TYPE timestamp(1), ALTER c TYPE time(0), ALTER f TYPE text
SELECT a, c, f FROM moments WHERE id < 8 ORDER BY id
SELECT format_type(atttypid, atttypmod), atttypmod FROM pg_attribute WHERE attrelid = 'moments'::regclass AND attnum > 0 ORDER BY attnum
SELECT data_type, datetime_precision, character_maximum_length, column_default FROM information_schema.columns WHERE table_name = 'moments' ORDER BY ordinal_position
CREATE TABLE spans (e interval PRIMARY KEY, c time UNIQUE)
INSERT INTO spans VALUES ('1 day', '9:00')
INSERT INTO spans VALUES ('24 hours', NULL)
INSERT INTO spans VALUES ('1 hour', '09:00:00')
UPDATE spans SET e = '24:00' WHERE e = '1 day' RETURNING *
CREATE TABLE lists (id serial PRIMARY KEY, t text[] DEFAULT '{}', v varchar(2)[], i int[] UNIQUE, n numeric(4,1)[], b bool[], s timestamp(0)[], u uuid[], f float8[], y bytea[], z timestamptz[])
INSERT INTO lists (t, v, i, n, b, s, u, f, y, z) VALUES ('{a,"b c",NULL,"NULL","","é\"\\"}', '{ab}', '{1, 2}', '{1.25,3}', '{yes,f}', '{"2025-01-01 10:00:00.7"}', '{A0EEBC999C0B4EF8BB6D6BB9BD380A11}', '{1.5,NaN}', '{"\\x00ff"}', '{"2025-01-01 10:00+02"}') RETURNING t, v, i, n, b, s, u, f, y
INSERT INTO lists (t, i) VALUES (ARRAY['x', 'it''s'], ARRAY[3]), (DEFAULT, NULL), (NULL, '{}'::int[])
INSERT INTO lists (i) VALUES ('{1,2}')
INSERT INTO lists (i) VALUES ('{x}')
INSERT INTO lists (v) VALUES ('{abc}')
INSERT INTO lists (t) VALUES ('a')
SELECT t, v, i, n, b, s, u, f, y FROM lists WHERE id = 1
UPDATE lists SET t = array_append(t, 'z'), i = i || ARRAY[9] WHERE id < 3
SELECT t, v, i, n, b, s, u, f, y FROM lists ORDER BY id
SELECT id, t[1], 'x' = ANY(t), array_length(t, 1), cardinality(t), t::text FROM lists ORDER BY id
SELECT id FROM lists WHERE t @> '{x}' OR i && ARRAY[2] ORDER BY id
SELECT id FROM lists WHERE i = '{3,9}'
SELECT id FROM lists WHERE i = ARRAY[3, 9]
SELECT id FROM lists WHERE t IS NULL
SELECT unnest(i) FROM lists ORDER BY 1
SELECT a.i, b.n, m.e FROM lists a JOIN lists b USING (i) JOIN moments m ON m.id = a.id ORDER BY 1
ALTER TABLE lists ALTER i TYPE bigint[], ALTER n TYPE numeric(4,0)[], ALTER b TYPE text, ADD w int[] NOT NULL DEFAULT ARRAY[1]
ALTER TABLE lists ALTER v TYPE varchar(1)[]
ALTER TABLE lists ALTER id TYPE int, ALTER w TYPE int
SELECT i, n, b, w FROM lists ORDER BY id
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'lists'::regclass AND attnum > 0 ORDER BY attnum
SELECT data_type, udt_name, character_maximum_length, column_default FROM information_schema.columns WHERE table_name = 'lists' ORDER BY ordinal_position
CREATE EXTENSION IF NOT EXISTS "uuid-ossp" WITH SCHEMA public
CREATE TABLE hosts (id uuid PRIMARY KEY DEFAULT public.uuid_generate_v4(), a inet UNIQUE CHECK (a <> '0.0.0.0/32'), b inet DEFAULT '::1')
INSERT INTO hosts (a) VALUES ('10.0.0.1/32'), ('9.0.0.1'), ('10.0.0.2/8'), ('2001:DB8:0::1'::inet), (NULL) RETURNING a, b
INSERT INTO hosts (a) VALUES ('10.0.0.1')
INSERT INTO hosts (a) VALUES ('0.0.0.0')
INSERT INTO hosts (a) VALUES ('10.0.0.256')
INSERT INTO hosts (a) VALUES ('10.0.0.1/33')
SELECT a, a::text AS t, host(a), concat(a), a > '9.9.9.9', a <<= '10.0.0.0/8', to_json(a), coalesce(a, '0::2') FROM hosts ORDER BY a
SELECT a FROM hosts WHERE a = '2001:DB8::0:1'
SELECT a FROM hosts WHERE a IN ('10.0.0.1/32'::inet, '9.0.0.1') ORDER BY 1 DESC
SELECT a FROM hosts WHERE a = ANY('{10.0.0.1/32}') OR a = ANY(ARRAY['9.0.0.1/32']::inet[]) ORDER BY 1
SELECT DISTINCT b FROM hosts ORDER BY b
SELECT a FROM hosts WHERE a = 'nowhere'
UPDATE hosts SET b = a WHERE a < '10.0.0.0' AND masklen(a) = 32 RETURNING b
SELECT data_type, column_default FROM information_schema.columns WHERE table_name = 'hosts' AND column_name = 'b'
ALTER TABLE hosts ALTER b TYPE text
SELECT b FROM hosts ORDER BY a
ALTER TABLE hosts ALTER b DROP DEFAULT, ALTER b TYPE inet USING b::inet
SELECT b FROM hosts ORDER BY a
DROP TABLE moments, spans, lists, hosts
