CREATE TYPE grade AS ENUM ('poor', 'good', 'best')
CREATE TABLE buyers (id int PRIMARY KEY, name varchar(20), code char(4), grade grade)
CREATE TABLE buys (id int PRIMARY KEY, buyer int REFERENCES buyers, cents int, card text, paid boolean, placed timestamptz, extra jsonb)
INSERT INTO buyers VALUES (1, 'ann', 'a', 'best'), (2, 'bob', 'b', 'poor'), (3, 'cy', NULL, 'good')
INSERT INTO buys VALUES (1, 1, 100, 'x', true, '2026-01-01 00:30+00', '{"a": 1}'), (2, 1, 51, 'y', false, '2026-01-01 12:00+00', NULL), (3, 2, 7, 'z', true, NULL, '[]'), (4, NULL, 0, 'w', true, NULL, NULL)
CREATE VIEW paid AS SELECT id, buyer, cents AS total, cents / 2 half, extra FROM buys WHERE paid OR cents < 0
CREATE VIEW paid AS SELECT 1
CREATE VIEW swapped (cents, id) AS (SELECT id, cents FROM buys)
CREATE VIEW whole AS SELECT * FROM buys
CREATE VIEW copied AS TABLE buyers
CREATE VIEW named AS SELECT b.*, o.cents, 'fixed' AS label, 1 AS one FROM buyers b LEFT JOIN buys o ON o.buyer = b.id AND o.paid
CREATE VIEW revenue AS SELECT buyer, sum(total), count(*) FROM paid GROUP BY buyer
CREATE VIEW overall AS SELECT max(cents) AS most FROM buys
CREATE VIEW ranked AS SELECT id, rank() OVER (ORDER BY cents DESC) FROM buys
CREATE VIEW dearest AS SELECT id, cents FROM buys ORDER BY cents DESC LIMIT 2
CREATE VIEW rolled AS SELECT buyer, count(*) AS n FROM buys GROUP BY ROLLUP (buyer)
CREATE VIEW either AS SELECT id FROM buyers UNION SELECT cents FROM buys
CREATE VIEW counted AS WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 3) SELECT * FROM n
CREATE VIEW twice AS SELECT id, generate_series(1, 2) AS turn FROM buyers
CREATE VIEW merged AS SELECT * FROM buyers JOIN swapped USING (id)
CREATE VIEW wrong AS SELECT id, id FROM buys
CREATE VIEW wrong (a, b) AS SELECT 1
CREATE VIEW wrong AS SELECT missing FROM buys
CREATE VIEW wrong AS SELECT * FROM missing
SELECT * FROM paid ORDER BY id
SELECT total, half * 2, extra -> 'a' FROM paid WHERE id = 1 OR id = 2 ORDER BY 1
SELECT p.total AS id FROM public.paid AS p WHERE p.half > 0 ORDER BY id
SELECT (total), ((p.id)) FROM paid p ORDER BY id
SELECT card FROM paid
SELECT id FROM paid WHERE cents > 0
SELECT id FROM paid ORDER BY cents
SELECT count(*) FROM paid GROUP BY card
SELECT a, b FROM paid p (a, b) WHERE a < 3
SELECT row_to_json(swapped) FROM swapped WHERE cents = 1
SELECT id FROM swapped ORDER BY cents
SELECT cents FROM swapped ORDER BY id
SELECT id AS cents FROM swapped ORDER BY cents
SELECT id AS other FROM swapped ORDER BY id + 0 DESC
SELECT DISTINCT ON (buyer) buyer, total FROM paid ORDER BY buyer, half DESC
SELECT half, count(*) FROM paid GROUP BY half HAVING sum(total) > 0 ORDER BY half
SELECT total AS t FROM paid GROUP BY t ORDER BY t
SELECT sum(total) OVER (ORDER BY id) FROM paid ORDER BY id
SELECT * FROM (SELECT total::text FROM paid) AS s ORDER BY total
SELECT id, (SELECT max(total) FROM paid WHERE buyer = buyers.id) FROM buyers ORDER BY id
SELECT id FROM buys WHERE EXISTS (SELECT 1 FROM paid WHERE total = cents) ORDER BY id
SELECT total FROM paid WHERE id = 1 UNION SELECT total FROM paid WHERE id = 3 ORDER BY 1
SELECT name, code, label FROM named ORDER BY one, grade, cents
SELECT name FROM named WHERE grade > 'poor' AND cents IS NULL
SELECT * FROM revenue ORDER BY buyer
SELECT sum FROM revenue WHERE buyer BETWEEN 2 AND 3 AND count = 1
SELECT name, r.sum FROM buyers LEFT JOIN revenue r ON r.buyer = id WHERE (r.buyer IN (1, 3) AND id > 0) ORDER BY 1
SELECT name FROM buyers LEFT JOIN revenue r ON r.buyer = id WHERE r.buyer IS NULL
SELECT id FROM buyers FULL JOIN paid USING (id) WHERE id = 2
SELECT count(*) FROM overall
SELECT rank FROM ranked WHERE id = 3
SELECT id FROM dearest WHERE id = 3
SELECT * FROM rolled WHERE buyer = 1
SELECT * FROM either WHERE id < 5 ORDER BY id
TABLE counted
SELECT count(*) FROM ONLY twice WHERE id = 1
SELECT count(*) FROM merged
WITH paid AS (SELECT 5 AS total) SELECT total FROM paid
UPDATE buyers SET name = name || total FROM paid WHERE paid.buyer = buyers.id AND paid.id = 3 RETURNING name
INSERT INTO buyers (id) SELECT total FROM paid WHERE id = 3 ON CONFLICT DO NOTHING RETURNING id
DELETE FROM buyers WHERE id IN (SELECT total FROM paid) RETURNING id
BEGIN; INSERT INTO buys (id, buyer, cents, paid) VALUES (5, 2, 3, true); SELECT sum FROM revenue WHERE buyer = 2
ROLLBACK
SET TIME ZONE 'Asia/Tokyo'; CREATE VIEW early AS SELECT id FROM buys WHERE placed < '2026-01-01 10:00'; RESET TIME ZONE
TABLE early
SET TIME ZONE 'America/Lima'; TABLE early
RESET TIME ZONE
ALTER TABLE buys ADD note text
SELECT * FROM whole WHERE id = 1
ALTER TABLE buys DROP note
ALTER TABLE buys DROP card
ALTER TABLE buys ALTER cents TYPE bigint
DROP TABLE buys
DROP TABLE paid
DROP VIEW buys
DROP VIEW paid
DROP VIEW missing
ALTER TABLE paid ADD other int
CREATE INDEX ON paid (id)
TRUNCATE paid
CREATE OR REPLACE VIEW paid AS SELECT id FROM buys
CREATE OR REPLACE VIEW overall AS SELECT max(cents) AS least FROM buys
CREATE OR REPLACE VIEW overall AS SELECT max(card) AS most FROM buys
BEGIN; CREATE OR REPLACE VIEW overall AS SELECT min(cents) AS most, count(*) FROM buys; TABLE overall
ROLLBACK
TABLE overall
CREATE OR REPLACE VIEW paid AS SELECT id, buyer, cents AS total, cents / 2 half, extra FROM buys
SELECT * FROM revenue ORDER BY buyer
ALTER VIEW overall RENAME TO largest; COMMENT ON VIEW largest IS 'of all'; TABLE largest
SELECT obj_description('largest'::regclass), relkind FROM pg_class WHERE relname = 'largest'
SELECT table_name, table_type FROM information_schema.tables WHERE table_name IN ('paid', 'buys') ORDER BY 1
SELECT column_name, data_type, character_maximum_length FROM information_schema.columns WHERE table_name IN ('named', 'revenue', 'paid') AND column_name <> 'grade' ORDER BY table_name, ordinal_position
SELECT viewname FROM pg_views WHERE viewname ~ '^(paid|whole)$' ORDER BY 1
ALTER TABLE buys DROP card CASCADE
TABLE whole
CREATE MATERIALIZED VIEW kept AS SELECT name, grade, code, sum, sum / 4.0 AS part, ARRAY[id] AS ids FROM buyers JOIN revenue ON buyer = id
CREATE MATERIALIZED VIEW IF NOT EXISTS kept AS SELECT 1
CREATE UNIQUE INDEX ON kept (name)
SELECT name, code, sum, round(part, 2), ids FROM kept ORDER BY grade
UPDATE buys SET cents = cents + 1
SELECT sum FROM kept WHERE name = 'ann'
BEGIN; REFRESH MATERIALIZED VIEW kept; SELECT sum FROM kept WHERE name = 'ann'
ROLLBACK
SELECT sum FROM kept WHERE name = 'ann'
REFRESH MATERIALIZED VIEW CONCURRENTLY kept
SELECT sum FROM kept WHERE name = 'ann'
DELETE FROM kept
TRUNCATE kept
DROP TABLE kept
REFRESH MATERIALIZED VIEW buys
CREATE MATERIALIZED VIEW later AS SELECT * FROM kept WITH NO DATA
TABLE later
SELECT matviewname, ispopulated, hasindexes FROM pg_matviews ORDER BY 1
REFRESH MATERIALIZED VIEW later; SELECT count(*) FROM later
REFRESH MATERIALIZED VIEW later WITH NO DATA; TABLE later
CREATE MATERIALIZED VIEW wrong AS SELECT 1 / (cents - 1) AS n FROM buys
SELECT to_regclass('wrong')
CREATE TABLE saved (number) AS SELECT id, placed, extra, cents * 1.5 AS more FROM buys WHERE id < 3
CREATE TABLE blank AS TABLE buyers WITH NO DATA
INSERT INTO saved (number) VALUES (9); SELECT number, placed, extra, round(more, 1) FROM saved ORDER BY number
UPDATE saved SET more = 123456789012.125; SELECT round(max(more), 3) FROM saved
CREATE VIEW listed AS VALUES (1, 'a'); SELECT column2 FROM listed; DROP VIEW listed
CREATE SEQUENCE turns; CREATE VIEW turn AS SELECT nextval('turns')
DROP SEQUENCE turns
DROP SEQUENCE turns CASCADE
CREATE TABLE notes (id int, author text DEFAULT current_user, place text); CREATE VIEW mine AS SELECT id FROM notes WHERE author = current_user AND place = current_setting('app.place')
INSERT INTO notes (id, place) VALUES (1, current_schema()), (2, current_database() || '!')
TABLE mine
SET app.place = 'public'; TABLE mine
SELECT author = session_user, user = current_role, current_setting('app.none', true), place = current_catalog || '!' FROM notes WHERE id = 2
DROP TABLE notes CASCADE
INSERT INTO blank (name) VALUES (repeat('x', 21))
DROP MATERIALIZED VIEW kept
DROP VIEW paid CASCADE
TABLE later
DROP TABLE buys, buyers, saved, blank CASCADE; DROP TYPE grade; DROP VIEW counted
SELECT count(*) FROM information_schema.views WHERE table_schema = 'public'
