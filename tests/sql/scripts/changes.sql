CREATE TABLE item (id serial PRIMARY KEY, code text UNIQUE, price numeric(6, 3) CHECK (price > 0), made timestamptz, up int REFERENCES item, flag int NOT NULL)
CREATE TABLE part (item int REFERENCES item ON DELETE CASCADE, token text, doc text)
INSERT INTO item (code, price, made, flag) VALUES ('01', 1.005, '2024-01-01 23:30', 1), ('1', 0.4, NULL, 0), ('2.5', 2.5, NULL, 2)
INSERT INTO part VALUES (2, 'A0EEBC999C0B4EF8BB6D6BB9BD380A11', '{"b":1, "a":2}'), (NULL, NULL, NULL)
ALTER TABLE item ALTER code TYPE int
ALTER TABLE item ALTER code TYPE int USING code::int
ALTER TABLE item ALTER code TYPE numeric USING code::numeric
ALTER TABLE item ALTER code TYPE varchar(2)
ALTER TABLE item ALTER code TYPE text USING missing
ALTER TABLE item ALTER price TYPE int
ALTER TABLE item ALTER flag TYPE int USING nullif(flag, 0)
ALTER TABLE item ALTER id TYPE bigint USING id + 10
ALTER TABLE part ALTER item TYPE text
BEGIN; INSERT INTO part VALUES (1, 'x'); ALTER TABLE part ALTER token TYPE uuid USING md5(token)::uuid; ROLLBACK
SELECT * FROM item FULL JOIN part ON part.item = id ORDER BY id
ALTER TABLE item ALTER code TYPE varchar(2) USING code::varchar(2), ALTER price TYPE numeric(5, 2), ALTER made TYPE date, ALTER flag TYPE bool USING flag::bool
ALTER TABLE item ALTER id TYPE smallint USING 4 - id
ALTER TABLE part ALTER token TYPE uuid USING token::uuid, ALTER doc TYPE jsonb USING doc::jsonb
SELECT * FROM item FULL JOIN part ON part.item = id ORDER BY id
SELECT id FROM item WHERE code = '2.'
ALTER TABLE item RENAME TO part
BEGIN; UPDATE item SET up = 1; ALTER TABLE item RENAME TO lost; DELETE FROM lost WHERE id = 2; ROLLBACK
BEGIN; UPDATE item SET up = 3; ALTER TABLE item RENAME TO swap; ALTER TABLE part RENAME TO item; ALTER TABLE swap RENAME TO thing; COMMIT
ALTER TABLE thing RENAME TO "Thing"
SELECT * FROM part
INSERT INTO "Thing" (flag) VALUES (true) RETURNING id
INSERT INTO "Thing" (flag, code) VALUES (true, '1')
DELETE FROM "Thing" WHERE id = 3
DELETE FROM "Thing" WHERE id = 2
SELECT * FROM "Thing" FULL JOIN item ON item.item = id ORDER BY id
ALTER TABLE item ADD id serial PRIMARY KEY
ALTER INDEX item_code_key RENAME TO codes; ALTER TABLE item RENAME CONSTRAINT part_item_fkey TO owner
SELECT conname, pg_get_serial_sequence(conrelid::regclass::text, 'id') FROM pg_constraint WHERE conrelid IN ('item'::regclass, '"Thing"'::regclass) ORDER BY 1
ALTER TABLE item DROP CONSTRAINT owner; DROP TABLE "Thing"; DROP TABLE item
