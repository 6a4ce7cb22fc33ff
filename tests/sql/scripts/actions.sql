CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE, a text, b int, UNIQUE (a, b))
CREATE TABLE leaf (id int PRIMARY KEY REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE CHECK (id < 500), other int DEFAULT 19 REFERENCES tree ON DELETE SET DEFAULT ON UPDATE SET NULL)
CREATE TABLE pair (b int, a text, keep int REFERENCES leaf ON UPDATE CASCADE, FOREIGN KEY (b, a) REFERENCES tree (b, a) ON DELETE SET NULL ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED)
INSERT INTO tree VALUES (1, 1, 'x', 1), (2, 1, 'x', 2), (3, 2, 'y', 1), (4, 3, NULL, NULL), (9, NULL, 'z', 1)
INSERT INTO leaf VALUES (3, 1), (4, 2), (9, 3)
INSERT INTO pair VALUES (2, 'x', 4), (2, 'x', NULL), (1, 'z', NULL)
UPDATE tree SET id = id + 1000
UPDATE tree SET id = id + 10, b = b + 5
SELECT id, up, a, b, other, keep FROM tree FULL JOIN leaf USING (id) FULL JOIN pair USING (a, b) ORDER BY id, keep
UPDATE leaf SET other = 12
DELETE FROM tree WHERE id = 11
BEGIN; UPDATE pair SET keep = NULL; INSERT INTO tree VALUES (15, 14); SAVEPOINT s
DELETE FROM tree WHERE id = 12 RETURNING id
SELECT id, up, a, b, other, keep FROM tree FULL JOIN leaf USING (id) FULL JOIN pair USING (a, b) ORDER BY id, keep
ROLLBACK TO s; SELECT count(*) FROM tree JOIN leaf USING (id)
DELETE FROM tree WHERE up = 11; COMMIT
INSERT INTO tree VALUES (19) ON CONFLICT (id) DO UPDATE SET b = NULL
SELECT id, up, a, b, other, keep FROM tree FULL JOIN leaf USING (id) FULL JOIN pair USING (a, b) ORDER BY id, pair.a
INSERT INTO tree VALUES (20); INSERT INTO leaf VALUES (20)
DELETE FROM tree WHERE id = 19
SELECT conname, confdeltype, confupdtype, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'leaf'::regclass AND contype = 'f' ORDER BY 1
DROP TABLE tree, leaf, pair
