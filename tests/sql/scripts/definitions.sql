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
