CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE SEQUENCE tickets START 100 INCREMENT 10;
CREATE TABLE people (id serial PRIMARY KEY, name varchar(20) NOT NULL UNIQUE, m mood DEFAULT 'ok', doc jsonb);
CREATE TABLE "Orders" (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, person int REFERENCES people ON DELETE CASCADE,
    ticket int DEFAULT nextval('tickets'), price numeric(8, 2) CHECK (price > 0), made timestamptz);
CREATE INDEX by_time ON "Orders" (made);
COMMENT ON TABLE people IS 'who orders';
COMMENT ON COLUMN people.name IS 'in full';
INSERT INTO people (name, doc) VALUES ('Ann', '{"a": [1]}');
INSERT INTO "Orders" (person, price, made) VALUES (1, 2.5, '2024-05-01 09:00+02');
ALTER TABLE people ADD CONSTRAINT late CHECK (id > 1) NOT VALID;
