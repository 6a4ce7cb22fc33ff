CREATE TYPE tier AS ENUM ('low', 'high'); CREATE TABLE plans (id int PRIMARY KEY, name varchar(8), price numeric(6, 2), tier tier, tags text[], since date)
INSERT INTO plans VALUES (1, 'it''s', 1.50, 'high', '{a,"b c"}', '2026-01-02'), (2, '', NULL, 'low', NULL, NULL); CREATE TABLE seen (n serial PRIMARY KEY, what text)
DO $$ BEGIN IF NOT EXISTS (SELECT 1 FROM information_schema.columns WHERE table_name = 'plans' AND column_name = 'seats') THEN ALTER TABLE plans ADD seats int; END IF; END $$
DO $$ DECLARE total int; one record; BEGIN SELECT count(*) INTO total FROM plans; FOR one IN SELECT * FROM plans ORDER BY id LOOP UPDATE plans SET seats = one.id * total WHERE id = one.id; INSERT INTO seen (what) VALUES (concat(one.name, '|', one.price, '|', one.tags[2], '|', one.since + 1)); END LOOP; END $$
SELECT id, seats FROM plans ORDER BY id
DO $$ DECLARE a numeric(5, 1) := 1.26; b CONSTANT int NOT NULL DEFAULT 7; c numeric = b; t tier; r plans%ROWTYPE; q record; s plans.since%TYPE; BEGIN SELECT tier INTO t FROM plans WHERE id = 1; s := since FROM plans WHERE id = 1; SELECT * INTO r FROM plans WHERE id = 2; SELECT r.id INTO q; q.id := q.id + b; INSERT INTO seen (what) VALUES (concat_ws(' ', a, b / 2, round(c / 2, 1), t > 'low', s, q.id)); END $$
DO $$ DECLARE x int := 1; BEGIN DECLARE x text := x || 'a'; BEGIN INSERT INTO seen (what) VALUES (x); END; FOR x IN REVERSE 9..4 BY 2 LOOP INSERT INTO seen (what) VALUES (x::text); END LOOP; INSERT INTO seen (what) VALUES (x::text); END $$
DO $$ <<whole>> DECLARE n int := 0; BEGIN <<outside>> LOOP n := n + 1; CONTINUE WHEN n = 2; WHILE true LOOP EXIT outside WHEN n > 3; EXIT; END LOOP; INSERT INTO seen (what) VALUES ('turn ' || n); END LOOP; EXIT whole; INSERT INTO seen (what) VALUES ('never'); END $$
DO $$ DECLARE n int; BEGIN UPDATE plans SET seats = seats + 1; GET DIAGNOSTICS n = ROW_COUNT; PERFORM 1 FROM plans WHERE id = 9; IF (FOUND) THEN RETURN; ELSIF NULL THEN n := 0; ELSE n := n * 10; END IF; CASE n WHEN 10, 20 THEN INSERT INTO seen (what) VALUES ('case ' || n); END CASE; SELECT id INTO n FROM plans WHERE false; INSERT INTO seen (what) VALUES (concat(n, FOUND)); RETURN; DELETE FROM seen; END $$
DO $$ DECLARE one record; n int; BEGIN FOR one IN EXECUTE 'SELECT id FROM plans WHERE id > $1' USING 1 LOOP EXECUTE 'SELECT max(seats) + ' || one.id || ' FROM plans' INTO n; END LOOP; INSERT INTO seen (what) VALUES (n::text) RETURNING seen.what::int + 1 INTO n; EXECUTE 'INSERT INTO seen (what) VALUES ($1)' USING 'then ' || n; END $$
DO $$ DECLARE k int := 0; BEGIN BEGIN k := 5; UPDATE plans SET seats = 0; CREATE TABLE undone (a int); INSERT INTO plans (id) VALUES (1); EXCEPTION WHEN division_by_zero THEN k := 6; WHEN integrity_constraint_violation THEN INSERT INTO seen (what) SELECT concat(SQLSTATE, k, max(seats), to_char(DATE '2026-01-02', 'YY')) FROM plans; END; END $$
SELECT to_regclass('undone')
DO $$ BEGIN ALTER TABLE plans ADD seats int; EXCEPTION WHEN duplicate_column THEN RAISE NOTICE 'has % already', 'seats'; END $$
DO $$ BEGIN RAISE EXCEPTION 'a % b %% %', 1.5, NULL USING ERRCODE = '22012'; EXCEPTION WHEN OTHERS THEN INSERT INTO seen (what) VALUES (SQLSTATE || SQLERRM); END $$
SELECT what FROM seen ORDER BY n
DO $$ BEGIN DELETE FROM plans; IF NOT EXISTS (SELECT 1 FROM plans) THEN RAISE EXCEPTION 'no plans'; END IF; END $$
DO $$ BEGIN DELETE FROM plans; PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN RAISE; END $$
BEGIN; SAVEPOINT s; DO $$ BEGIN DELETE FROM plans; DROP TABLE seen; END $$; ROLLBACK TO s; COMMIT
BEGIN READ ONLY; DO $$ BEGIN DELETE FROM plans; END $$
ROLLBACK
SELECT count(*), (SELECT count(*) FROM seen) FROM plans
DO $$ DECLARE n int; BEGIN SELECT id INTO STRICT n FROM plans; END $$
DO $$ DECLARE n int; BEGIN SELECT id INTO STRICT n FROM plans WHERE false; END $$
DO $$ DECLARE n int; BEGIN UPDATE plans SET seats = 1 RETURNING id INTO n; END $$
DO $$ DECLARE n int; BEGIN n := id FROM plans; END $$
DO $$ DECLARE v varchar(2); BEGIN v := 'abc'; END $$
DO $$ DECLARE n int NOT NULL := 1; BEGIN n := NULL; END $$
DO $$ DECLARE r record; BEGIN PERFORM r.id; END $$
DO $$ BEGIN SELECT 1; END $$
DO $$ BEGIN CASE 1 WHEN 2 THEN NULL; END CASE; END $$
DO $$ BEGIN ASSERT 1 > 2; EXCEPTION WHEN OTHERS THEN NULL; END $$
DO $$ BEGIN RAISE unique_violation; END $$
DO $$ BEGIN nonsense; END $$
DO LANGUAGE plperl $$ 1 $$
SET statement_timeout = 200
DO $$ BEGIN LOOP END LOOP; EXCEPTION WHEN OTHERS THEN NULL; END $$
RESET statement_timeout
CREATE SCHEMA apart; SET search_path = apart; DO $$ BEGIN CREATE TYPE tier AS ENUM ('own'); DECLARE k int := 5; BEGIN CREATE TABLE plans AS SELECT k AS id; END; END $$; RESET search_path; SELECT id, 'own'::apart.tier FROM apart.plans
DROP SCHEMA apart CASCADE; DROP TABLE plans, seen; DROP TYPE tier
