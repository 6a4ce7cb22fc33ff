CREATE TYPE "Mood" AS ENUM ('sad', 'ok', 'it''s good')
CREATE TYPE "Mood" AS ENUM ('a')
DO $$ BEGIN CREATE TYPE "Mood" AS ENUM ('a'); EXCEPTION WHEN duplicate_object THEN null; END $$
CREATE TABLE e (id int PRIMARY KEY, m public."Mood" UNIQUE DEFAULT 'ok'::"Mood", t text)
CREATE TABLE wrong (m missing)
INSERT INTO e VALUES (1, 'it''s good', 'sad'), (2, DEFAULT, 'ok'), (3, 'sad'::"Mood", NULL), (4, NULL, NULL)
INSERT INTO e VALUES (5, 'angry')
SELECT id FROM e WHERE m = 'angry'
SELECT id FROM e WHERE m = 'ok'
SELECT * FROM e ORDER BY 2
SELECT id FROM e WHERE m >= 'ok' ORDER BY m DESC
SELECT id FROM e ORDER BY m::text
SELECT id FROM e ORDER BY coalesce(m, 'ok'), id
SELECT x FROM (SELECT m AS x FROM e) s WHERE x BETWEEN 'sad' AND 'ok' ORDER BY x
SELECT min(m), max(m), string_agg(id::text, '' ORDER BY m), array_agg(m ORDER BY m) FROM e
SELECT id, rank() OVER (ORDER BY m), greatest(m, 'ok'), (SELECT count(*) FROM e i WHERE e.m > i.m) FROM e ORDER BY 1
SELECT a.id, b.id FROM e a JOIN e b ON a.m < b.m ORDER BY 1, 2
SELECT id FROM e WHERE m > ANY (SELECT m FROM e) ORDER BY 1
SELECT m FROM e UNION SELECT m FROM e ORDER BY m LIMIT 2
SELECT DISTINCT m, count(*) FROM e GROUP BY m ORDER BY m
SELECT 'sad'::"Mood" < 'ok', enum_range(NULL::"Mood")
ALTER TYPE "Mood" ADD VALUE 'worse' BEFORE 'sad'
ALTER TYPE "Mood" ADD VALUE 'ok'
ALTER TYPE "Mood" ADD VALUE IF NOT EXISTS 'ok'
UPDATE e SET m = 'worse' WHERE m < 'ok' RETURNING *
ALTER TABLE e ALTER t TYPE "Mood"
ALTER TABLE e ALTER t TYPE "Mood" USING t::"Mood"
BEGIN; ALTER TYPE "Mood" RENAME VALUE 'sad' TO 'lost'; ROLLBACK
ALTER TYPE "Mood" RENAME TO feeling
ALTER TYPE feeling RENAME VALUE 'ok' TO 'fine'
SELECT * FROM e ORDER BY m
SELECT data_type, udt_name, column_default FROM information_schema.columns WHERE table_name = 'e' ORDER BY ordinal_position
SELECT enumlabel FROM pg_enum WHERE enumtypid = 'feeling'::regtype ORDER BY enumsortorder
SELECT (SELECT array_agg(e.enumlabel) FROM pg_type t JOIN pg_enum e ON t.oid = enumtypid WHERE typname = udt_name)::text LIKE '%sad%good%' FROM information_schema.columns WHERE table_name = 'e' ORDER BY 1
DROP TYPE feeling
DROP TABLE e; DROP TYPE feeling
DROP TYPE feeling
