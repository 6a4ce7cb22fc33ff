CREATE SCHEMA IF NOT EXISTS public
CREATE TABLE people (id serial PRIMARY KEY, email text, doc jsonb, deleted timestamp)
CREATE INDEX ON people (email) WHERE deleted IS NULL
CREATE INDEX ON people (lower(email) DESC, id) INCLUDE (deleted) WHERE (id > 0)
CREATE INDEX by_doc ON people USING gin (doc jsonb_path_ops)
CREATE INDEX ON people (doc)
CREATE INDEX by_doc ON people (id)
CREATE INDEX IF NOT EXISTS by_doc ON people USING gin (doc)
CREATE INDEX ON people (lower(nothing))
CREATE INDEX ON people (id) WHERE random() > 0.5
CREATE INDEX ON people USING other (id)
SELECT indexdef FROM pg_indexes WHERE tablename = 'people' ORDER BY 1
SELECT indkey, indnkeyatts, pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid) FROM pg_index WHERE indrelid = 'people'::regclass ORDER BY indexrelid
SELECT pg_get_indexdef(indexrelid, n + 1, true) FROM (SELECT indexrelid, generate_subscripts(indkey, 1) AS n FROM pg_index WHERE indrelid = 'people'::regclass) s ORDER BY indexrelid, n
INSERT INTO people (email, deleted) VALUES ('a', NULL), ('a', '2025-01-01')
SELECT id FROM people WHERE email = 'a' ORDER BY id
BEGIN; DROP INDEX by_doc; ROLLBACK
ALTER INDEX by_doc RENAME TO by_document
DROP INDEX people_doc_idx
ALTER TABLE people RENAME deleted TO gone
ALTER TABLE people DROP gone
SELECT indexname FROM pg_indexes WHERE tablename = 'people' ORDER BY 1
ALTER TABLE public.people OWNER TO CURRENT_USER
ALTER TABLE people_id_seq OWNER TO CURRENT_USER
ALTER SEQUENCE people_id_seq OWNER TO CURRENT_USER
ALTER TABLE nobody OWNER TO CURRENT_USER
WITH s AS (SELECT set_config('lock_timeout', '3600000', true) AS v) SELECT pg_advisory_lock(3853314791062309107) FROM s
SELECT pg_advisory_unlock(3853314791062309107), current_setting('lock_timeout')
DROP TABLE people
CREATE TABLE e (id int PRIMARY KEY, n int); INSERT INTO e VALUES (1, 5), (2, 5), (3, 6)
SELECT EXISTS (SELECT 1 FROM e WHERE id > 0 OFFSET 2), EXISTS (SELECT 1 FROM e WHERE id > 2 OFFSET 1)
SELECT EXISTS (SELECT 1 FROM e WHERE id > 0 AND n = 6), EXISTS (SELECT 1 FROM e WHERE id > 9)
SELECT EXISTS (SELECT 1 FROM e WHERE id > 0 GROUP BY n HAVING count(*) > 1)
SELECT EXISTS (SELECT 1 FROM e a JOIN e b ON b.id = a.id + 2 WHERE a.id > 0)
SELECT id FROM e WHERE id > 0 AND NOT EXISTS (SELECT 1 FROM e b WHERE b.id > 0 AND b.n > e.n)
DROP TABLE e
