CREATE TABLE g (id int PRIMARY KEY, a int, took bigint GENERATED ALWAYS AS (a * 2) STORED UNIQUE CHECK (took < 100), mail varchar(20) DEFAULT 'x' NOT NULL COLLATE "C", gone timestamp, nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn int)
INSERT INTO g (id, a, mail, nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn) VALUES (1, 1, 'Ann', 5), (2, NULL, 'bob', 6) RETURNING took
SELECT abs(nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn), "nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn" FROM g ORDER BY nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn
INSERT INTO g VALUES (3, 3, 3)
INSERT INTO g VALUES (3, 3, DEFAULT)
INSERT INTO g VALUES (4, 3)
UPDATE g SET a = 50 WHERE id = 1
UPDATE g SET took = 1
INSERT INTO g VALUES (1, 7) ON CONFLICT (id) DO UPDATE SET a = excluded.took RETURNING took
ALTER TABLE g ADD loud text GENERATED ALWAYS AS (upper(mail) || a / 4) STORED
ALTER TABLE g RENAME a TO b
UPDATE g SET b = 9, took = DEFAULT WHERE id = 2
SELECT id, took, loud FROM g WHERE took > 0 ORDER BY took
SELECT is_generated, column_default IS NULL, generation_expression IS NULL FROM information_schema.columns WHERE table_name = 'g' ORDER BY ordinal_position
ALTER TABLE g ADD x float8 GENERATED ALWAYS AS (random()) STORED
ALTER TABLE g ADD x timestamptz GENERATED ALWAYS AS (now()) STORED
ALTER TABLE g ADD x interval GENERATED ALWAYS AS (age(gone)) STORED
ALTER TABLE g ADD x int GENERATED ALWAYS AS (took) STORED
ALTER TABLE g ADD x int GENERATED ALWAYS AS (missing) STORED
ALTER TABLE g ADD x int GENERATED ALWAYS AS (generate_series(1, 1)) STORED
CREATE TABLE sets (a int[], x int GENERATED ALWAYS AS (1 + unnest(a)) STORED)
ALTER TABLE g ADD x int COLLATE "C"
ALTER TABLE g ALTER took SET DEFAULT 1
ALTER TABLE g ALTER b TYPE bigint
ALTER TABLE g DROP b
ALTER TABLE g DROP b CASCADE
ALTER TABLE g ALTER mail TYPE text COLLATE "C"
INSERT INTO g VALUES (4, 'ANN', 'infinity')
CREATE UNIQUE INDEX ON g (lower(mail))
CREATE UNIQUE INDEX ON g (lower(id))
CREATE UNIQUE INDEX ON g (mail) WHERE gone > now()
CREATE UNIQUE INDEX ON g (lower(mail)) WHERE gone IS NULL
SELECT indexdef FROM pg_indexes WHERE tablename = 'g' ORDER BY 1
INSERT INTO g VALUES (5, 'BOB')
UPDATE g SET gone = NULL WHERE id = 4
INSERT INTO g VALUES (5, 'BOB') ON CONFLICT (mail) WHERE gone IS NULL DO NOTHING
INSERT INTO g VALUES (5, 'BOB') ON CONFLICT (lower(mail)) DO NOTHING
INSERT INTO g VALUES (5, 'BOB') ON CONFLICT (lower(mail)) WHERE g.gone IS NULL DO UPDATE SET mail = excluded.mail RETURNING id
CREATE UNIQUE INDEX ON g (mail) WHERE NOT gone < '2026-01-01' AND (mail)::text = ANY ((ARRAY['ANN'::character varying])::text[]) AND id NOT IN (7, 8)
ALTER TABLE g RENAME gone TO ended
INSERT INTO g VALUES (6, 'ANN', '2026-01-01'), (7, 'ANN', '2026-01-01'), (9, 'ANN', '2025-01-01'), (10, 'ann', NULL) ON CONFLICT DO NOTHING RETURNING id
SELECT id FROM g WHERE mail = 'ANN' ORDER BY id
CREATE TABLE h (mail text REFERENCES g (mail))
REINDEX TABLE g
ALTER TABLE g DROP ended
INSERT INTO g VALUES (5, 'BOB')
DROP TABLE g
CREATE TABLE g (id int PRIMARY KEY, r real CHECK (g.r > 0), twice int GENERATED ALWAYS AS (g.id * 2) STORED, k int)
CREATE INDEX ON g (r)
CREATE UNIQUE INDEX ON g (k) WHERE g.r IN (0.1, 16777217)
ALTER TABLE g RENAME TO h
INSERT INTO h (id, r, k) VALUES (1, 0.1, 1), (2, 0.2, 1), (3, 16777216, 1) ON CONFLICT DO NOTHING RETURNING twice
INSERT INTO h VALUES (4, -1)
SELECT id FROM h WHERE r IN (0.1, 0.2) ORDER BY id
SELECT id FROM h WHERE r IN (0.1)
SELECT id FROM h WHERE r IN (0.1::float8, '0.2')
DROP TABLE h
