CREATE TABLE g (id int PRIMARY KEY, name text, made timestamptz, x numeric)
CREATE TABLE h (g int, n int, note text, PRIMARY KEY (g, n))
INSERT INTO g VALUES (1, '1.5', '2024-01-01 10:00', 0.333333333333333), (2, '7', NULL, 9223372036854775807)
INSERT INTO h VALUES (1, 1, 'a'), (1, 2, 'b')
SELECT id, name, count(n) FROM g LEFT JOIN h ON h.g = id GROUP BY 1 HAVING made IS NULL OR true ORDER BY x
SELECT o.*, count(*) FROM h o GROUP BY n, o.g ORDER BY note DESC
SELECT note FROM h GROUP BY n
SELECT name FROM g GROUP BY ROLLUP (id)
WITH g AS (SELECT 1 AS id, 2 AS name) SELECT name FROM g GROUP BY id
SELECT id FROM g WHERE made > '2024-01-01 10:30:00.000 +01:00' AND made < statement_timestamp()
SELECT x::text, x || '' FROM g WHERE id = ANY('{1,2}') AND name <> ALL('{a}') ORDER BY id
SELECT (SELECT round(g.id * 1.01 / 2, 2)) FROM g JOIN h ON round(n * 2.01 / 2, 2) = 1.01 ORDER BY 1
SELECT name::int FROM g
SELECT name::int FROM g WHERE id = 2
SELECT '{1.5}'::int[]
SELECT '{1.5}'::int[] FROM g
SELECT * FROM current_schema()
SELECT s + 1 FROM generate_series(1, 2) s
SELECT to_char(made, 'YYYY-MM-DD"T"HH24:MI:SS.MS, Dy Mon'), to_date('05 2024 03', 'DD YYYY MM') FROM g ORDER BY id
PREPARE named(int) AS SELECT name, ARRAY[id] = '{2}' FROM g WHERE id = $1
EXECUTE named(2)
EXECUTE named
COMMENT ON TABLE g IS 'a table'
COMMENT ON COLUMN public.g.name IS 'a column'
SELECT obj_description(oid, 'pg_class'), col_description('g'::regclass, 2), reloptions, oid::regclass FROM pg_class WHERE relname = 'g'
ALTER TABLE h ADD a varchar(3) DEFAULT 'x', ADD b bool DEFAULT '1', ADD c int DEFAULT -1, ADD d date DEFAULT current_date, ADD e numeric, ADD f varchar
SELECT column_name, column_default, data_type, character_maximum_length, numeric_precision, numeric_precision_radix, numeric_scale, datetime_precision, identity_increment FROM information_schema.columns WHERE table_name = 'h' ORDER BY ordinal_position
DROP TABLE g, h
