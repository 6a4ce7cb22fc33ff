CREATE TABLE dues (due date DEFAULT to_date('01.02.69', 'DD.MM.YY'), written text DEFAULT '01.02.69', n text DEFAULT array_to_string(ARRAY[[1, 2], [3, 4]], ','))
INSERT INTO dues DEFAULT VALUES RETURNING *
ALTER TABLE dues ALTER written DROP DEFAULT, ALTER written TYPE date USING to_date(written, 'DD.MM.YY')
ALTER TABLE dues ADD later date DEFAULT to_date('69', 'YY'), ADD CHECK (to_date('69', 'YY') > '2000-01-01')
INSERT INTO dues DEFAULT VALUES
SELECT * FROM dues ORDER BY written
CREATE TABLE codes (s text, v text GENERATED ALWAYS AS (s::bpchar || '|') STORED)
INSERT INTO codes VALUES ('ab  ') RETURNING v
ALTER TABLE codes ADD w int GENERATED ALWAYS AS (length(s::bpchar::text)) STORED
SELECT * FROM codes
ALTER TABLE codes ADD CHECK (s > 1)
SET TimeZone = 'Europe/Berlin'
CREATE TABLE shifts (begins timestamptz DEFAULT '2026-01-01 10:00' CHECK (begins >= '2026-01-01 10:00'), is_late bool GENERATED ALWAYS AS (begins > '2026-01-01 11:00') STORED, local timestamptz DEFAULT '2026-01-01 10:00'::timestamp)
SET TimeZone = 'Asia/Tokyo'
INSERT INTO shifts DEFAULT VALUES RETURNING *
INSERT INTO shifts VALUES ('2026-01-01 17:59')
INSERT INTO shifts VALUES ('2026-01-01 19:01') RETURNING *
ALTER TABLE shifts ALTER begins SET DEFAULT '2026-02-01'
RESET TimeZone
INSERT INTO shifts DEFAULT VALUES RETURNING *
DROP TABLE dues, codes, shifts
CREATE TABLE crews (id varchar(12) PRIMARY KEY); CREATE TABLE boats (id char(8) PRIMARY KEY, crew char(8) REFERENCES crews ON UPDATE CASCADE); CREATE TABLE oars (boat text REFERENCES boats)
INSERT INTO crews VALUES ('red'), ('blue '); INSERT INTO boats VALUES ('b1', 'red  '); INSERT INTO oars VALUES ('b1')
INSERT INTO boats VALUES ('b2', 'blue ')
DELETE FROM boats
UPDATE crews SET id = 'rose' WHERE id = 'red'; TABLE boats
CREATE INDEX crews_like ON crews (id varchar_pattern_ops DESC); SELECT indexdef FROM pg_indexes WHERE indexname = 'crews_like'
CREATE TABLE costs (id int, code text, price numeric(65, 30), total numeric(50, 2)); INSERT INTO costs VALUES (1, 'a', 0.00000015, 1.005)
SELECT round(price, 9), total FROM costs
SELECT numeric_precision, numeric_scale FROM information_schema.columns WHERE table_name = 'costs' AND data_type = 'numeric' ORDER BY 1
ALTER TABLE costs ALTER price TYPE numeric(20, 9); SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'costs'::regclass AND attname = 'price'
CREATE UNIQUE INDEX costs_id ON costs (id); CREATE UNIQUE INDEX costs_code ON costs (code); CREATE INDEX costs_total ON costs (total)
ALTER TABLE costs ADD UNIQUE USING INDEX costs_total
ALTER TABLE costs ADD UNIQUE USING INDEX missing
ALTER TABLE costs ADD CONSTRAINT costs_pk PRIMARY KEY USING INDEX costs_id, ADD UNIQUE USING INDEX costs_code
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'costs'::regclass ORDER BY 1
SELECT indexname FROM pg_indexes WHERE tablename = 'costs' ORDER BY 1
INSERT INTO costs VALUES (1, 'b')
INSERT INTO costs VALUES (2, 'a') ON CONFLICT ON CONSTRAINT costs_code DO NOTHING
DROP TABLE oars, boats, crews, costs
