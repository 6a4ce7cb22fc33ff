CREATE TABLE alone (a int)
SET search_path = red
DELETE FROM alone
RESET search_path; DROP TABLE alone
CREATE SCHEMA red
CREATE SCHEMA red
CREATE SCHEMA IF NOT EXISTS red
CREATE SCHEMA public
CREATE SCHEMA pg_mine
CREATE SCHEMA "Blue"
CREATE TABLE green.sales (id int)
CREATE TABLE sales (id serial PRIMARY KEY, note text)
CREATE TABLE shared (id int PRIMARY KEY); INSERT INTO shared VALUES (1), (2)
CREATE TYPE red.tone AS ENUM ('low', 'high')
CREATE TYPE "Blue".tone AS ENUM ('high', 'low')
CREATE TABLE red.sales (id serial PRIMARY KEY, note text UNIQUE, tone red.tone DEFAULT 'low', up int REFERENCES red.sales, other int REFERENCES shared)
SET search_path = "Blue", public
SHOW search_path
SELECT current_schema(), current_schemas(false)::text, current_schemas(true)::text, current_setting('search_path')
CREATE TABLE sales (id serial PRIMARY KEY, note text, tone tone CHECK (tone >= 'high'::tone), up int REFERENCES sales)
CREATE INDEX by_note ON sales (note)
CREATE INDEX by_note ON red.sales (note)
CREATE INDEX by_note ON sales (up)
CREATE INDEX IF NOT EXISTS by_note ON sales (up)
CREATE TABLE by_note (a int)
INSERT INTO sales (note, tone) VALUES ('blue', 'high'), ('azure', 'low') RETURNING sales.id, sales.*
INSERT INTO red.sales (note, tone, other) VALUES ('red', 'high', 1), ('rose', DEFAULT, 2) RETURNING red.sales.id, tone
INSERT INTO public.sales (note) VALUES ('plain')
INSERT INTO sales (up) VALUES (7)
INSERT INTO red.sales (other) VALUES (7)
INSERT INTO red.sales (note) VALUES ('red')
INSERT INTO red.sales (note) VALUES ('red') ON CONFLICT (note) DO UPDATE SET up = sales.id RETURNING up
INSERT INTO red.sales (note) VALUES ('red') ON CONFLICT ON CONSTRAINT sales_note_key DO NOTHING
SELECT note FROM sales ORDER BY tone
SELECT sales.note FROM red.sales ORDER BY tone
SELECT red.sales.note, red.sales.* FROM red.sales WHERE red.sales.id = 1
SELECT note FROM public.sales
SELECT note FROM "red.sales"
SELECT red.sales.note FROM sales
SELECT public.sales.note FROM red.sales
SELECT a.note, b.note FROM red.sales a JOIN sales b USING (id) ORDER BY id
SELECT count(*) FROM sales WHERE id IN (SELECT id FROM red.sales)
SELECT row_to_json(sales) FROM sales WHERE id = 1
SELECT sales.note FROM sales JOIN shared ON shared.id = sales.id WHERE sales.id = 2 FOR UPDATE OF sales
WITH sales AS (SELECT note || '!' AS note FROM sales) SELECT note FROM sales ORDER BY 1
WITH a AS (SELECT note FROM sales), sales AS (SELECT 'entry' AS note) SELECT * FROM a UNION SELECT * FROM sales ORDER BY 1
WITH RECURSIVE sales(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM sales WHERE n < 2) SELECT n FROM sales
SELECT (WITH sales AS (SELECT 5 AS id) SELECT id FROM sales), max(id) FROM sales
WITH gone AS (DELETE FROM sales WHERE id = 2 RETURNING note) INSERT INTO public.sales (note) SELECT note FROM gone
UPDATE sales SET note = r.note FROM red.sales r WHERE r.id = sales.id RETURNING sales.note
TABLE sales
SELECT 'low'::tone < 'high'::tone, 'low'::red.tone < 'high'::red.tone
SELECT nextval('sales_id_seq'), nextval('public.sales_id_seq'), nextval('red.sales_id_seq'::regclass)
SELECT setval(pg_get_serial_sequence('sales', 'id'), 50), currval('"Blue".sales_id_seq')
SELECT pg_get_serial_sequence('sales', 'id'), pg_get_serial_sequence('red.sales', 'id')
SELECT last_value FROM sales_id_seq
CREATE SEQUENCE tickets; ALTER TABLE shared ADD ticket int DEFAULT nextval('tickets')
SELECT column_default FROM information_schema.columns WHERE column_name = 'ticket'
SELECT 'sales'::regclass, 'red.sales'::regclass, 'public.sales'::regclass, 'shared'::regclass, to_regclass('red.shared'), 'tone'::regtype, 'red.tone'::regtype
SELECT nspname, relname, pg_table_is_visible(c.oid) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname ~ '^(sales|by_note)' ORDER BY 1, 2
SELECT table_schema, column_name, column_default, udt_schema, udt_name FROM information_schema.columns WHERE table_name = 'sales' ORDER BY 1, ordinal_position
SELECT schemaname, indexdef FROM pg_indexes WHERE tablename = 'sales' ORDER BY 1, indexname
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'red'::regnamespace ORDER BY 1
SELECT constraint_schema, constraint_name, unique_constraint_schema FROM information_schema.referential_constraints WHERE constraint_name ~ '^sales' ORDER BY 1, 2
SELECT sequence_schema, sequence_name FROM information_schema.sequences WHERE sequence_name ~ '^(sales|tickets)' ORDER BY 1, 2
COMMENT ON TABLE sales IS 'blue'; COMMENT ON COLUMN red.sales.note IS 'red'
SELECT obj_description('sales'::regclass), obj_description('red.sales'::regclass), col_description('red.sales'::regclass, 2)
ALTER TYPE tone ADD VALUE 'middle'
SELECT 'middle'::red.tone
ALTER INDEX by_note RENAME TO an_index_with_a_name_that_has_no_room_left_for_that_of_a_schema
DROP INDEX an_index_with_a_name_that_has_no_room_left_for_that_of_a_schema, red.by_note
DROP INDEX by_note
ALTER SEQUENCE sales_id_seq RENAME TO numbers
ALTER SEQUENCE tickets OWNED BY shared.ticket
ALTER TABLE sales RENAME TO deals
INSERT INTO deals (note) VALUES ('next') RETURNING id, currval('numbers')
SELECT note FROM sales ORDER BY 1
ALTER TYPE tone RENAME TO pitch; ALTER TABLE deals ADD second pitch
BEGIN; LOCK deals; TRUNCATE deals; CREATE TABLE sales (a int); SELECT count(*) FROM sales
ROLLBACK
SELECT count(*) FROM sales
SET search_path = red
SELECT * FROM shared
DELETE FROM shared
DROP TABLE IF EXISTS shared
SELECT count(*) FROM public.shared
SET search_path = green
CREATE TABLE t (a int)
SELECT * FROM sales
SELECT current_schema()
BEGIN; CREATE SCHEMA green; CREATE TABLE t (a int); INSERT INTO t VALUES (1); TABLE t
ROLLBACK
TABLE t
RESET search_path
SELECT * FROM deals
INSERT INTO shared VALUES (3) RETURNING ticket
SELECT column_default FROM information_schema.columns WHERE column_name = 'ticket'
DROP SCHEMA red
DROP SCHEMA green
DROP SCHEMA IF EXISTS green
BEGIN; DROP SCHEMA red CASCADE; ROLLBACK
SELECT count(*) FROM red.sales
DROP SCHEMA red, "Blue" CASCADE
SELECT * FROM red.sales
SELECT nspname FROM pg_namespace WHERE nspname IN ('red', 'Blue')
INSERT INTO shared VALUES (4) RETURNING ticket
DROP TABLE sales, shared
