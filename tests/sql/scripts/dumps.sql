CREATE UNLOGGED TABLE tuned (id serial, body text COMPRESSION pglz, PRIMARY KEY (id) INCLUDE (body) WITH (fillfactor='70')) WITH (autovacuum_enabled='false')
ALTER TABLE ONLY tuned ALTER body SET STATISTICS 1000, ALTER body SET STORAGE EXTERNAL, REPLICA IDENTITY USING INDEX tuned_pkey, CLUSTER ON tuned_pkey
ALTER TABLE tuned SET LOGGED; ALTER SEQUENCE tuned_id_seq SET LOGGED; ALTER INDEX tuned_pkey SET (fillfactor = 80)
ALTER TABLE tuned ALTER missing SET STORAGE MAIN
ALTER TABLE tuned CLUSTER ON missing
ALTER TABLE missing REPLICA IDENTITY FULL
COMMENT ON INDEX tuned_pkey IS 'a key'; CREATE STATISTICS tuned_pairs ON id, body FROM tuned
CREATE TABLE legacy (id int PRIMARY KEY, parent int, n int, note text, CONSTRAINT lg_new CHECK (id > 0) NOT VALID)
INSERT INTO tuned VALUES (1), (2); INSERT INTO legacy VALUES (1, 1, 1), (2, 9, 1), (3, 2, -1)
ALTER TABLE legacy ADD CONSTRAINT lg_key FOREIGN KEY (parent) REFERENCES tuned NOT VALID
ALTER TABLE legacy ADD CONSTRAINT lg_old CHECK (n > 0) NOT VALID
INSERT INTO legacy VALUES (4, 9, 1)
INSERT INTO legacy VALUES (4, 1, 0)
DELETE FROM tuned WHERE id = 1
UPDATE legacy SET note = 'a' WHERE id = 2
UPDATE legacy SET note = 'a' WHERE id = 3
UPDATE legacy SET parent = 8 WHERE id = 2
ALTER TABLE legacy RENAME CONSTRAINT lg_old TO lg_check; ALTER TABLE legacy RENAME n TO amount
ALTER TABLE legacy ALTER amount TYPE numeric(5, 1), ALTER parent TYPE smallint
ALTER TABLE legacy RENAME TO heritage
ALTER TABLE heritage VALIDATE CONSTRAINT lg_key
ALTER TABLE heritage VALIDATE CONSTRAINT lg_check
ALTER TABLE heritage VALIDATE CONSTRAINT legacy_pkey
ALTER TABLE heritage VALIDATE CONSTRAINT missing
BEGIN; DELETE FROM heritage WHERE id > 1; ALTER TABLE heritage VALIDATE CONSTRAINT lg_key, VALIDATE CONSTRAINT lg_check
ROLLBACK
SELECT conname, convalidated, pg_get_constraintdef(oid) LIKE '% NOT VALID' FROM pg_constraint WHERE conname LIKE 'lg%' ORDER BY 1
INSERT INTO tuned VALUES (9); UPDATE heritage SET amount = 1
ALTER TABLE heritage VALIDATE CONSTRAINT lg_key
ALTER TABLE heritage VALIDATE CONSTRAINT lg_check, VALIDATE CONSTRAINT lg_new
SELECT conname, convalidated FROM pg_constraint WHERE conname LIKE 'lg%' ORDER BY 1
DELETE FROM tuned WHERE id = 9
ALTER TABLE heritage DROP CONSTRAINT lg_key; DROP TABLE tuned
CREATE SEQUENCE heirs; ALTER SEQUENCE heirs OWNED BY heritage.id; ALTER TABLE heritage ALTER id SET DEFAULT nextval('heirs')
DROP SEQUENCE heirs
ALTER TABLE heritage ALTER id DROP DEFAULT; DROP SEQUENCE heirs
SELECT nextval('heirs')
DROP TABLE heritage
