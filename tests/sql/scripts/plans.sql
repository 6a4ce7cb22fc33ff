CREATE TABLE people (id int PRIMARY KEY, name varchar(9), boss int)
CREATE TABLE posts (id serial PRIMARY KEY, author bigint, title varchar(3), price numeric(4, 2), doc jsonb, f float8)
CREATE INDEX ON posts (author)
INSERT INTO people VALUES (1, 'Ann', NULL), (2, 'Bob', 1), (3, 'Cy', 9)
INSERT INTO posts (author, title, price) SELECT a::int, b::varchar(2), c::numeric(3, 1) FROM (VALUES (2, 'long', 1.25, 1), (1, NULL, -0.04, 0), (NULL, '', 3, 3), (2, 'é', NULL, 2)) AS v (a, b, c, n) ORDER BY n RETURNING *
INSERT INTO posts (price) SELECT a::numeric(2, 1) FROM (VALUES (9.95, 0)) AS v (a, n) ORDER BY n
SELECT * FROM posts p JOIN people u ON u.id = p.author WHERE p.id IN (1, 2, 3, 4) ORDER BY name DESC, p.id
SELECT p.id, u.name, b.* FROM posts p LEFT JOIN people u ON p.author = u.id LEFT JOIN people b ON b.id = u.boss WHERE p.id = ANY ('{1,2,4,NULL,4}') ORDER BY 1
SELECT name, title FROM people u LEFT JOIN posts p ON author = u.id AND price > 1 WHERE u.id = ANY (ARRAY[1, 2, 3]) ORDER BY 1
SELECT count(*) FROM people u LEFT JOIN posts p ON author = u.id WHERE u.id IN (2, 3) AND price IS NULL
SELECT u.name FROM people u JOIN people b ON b.id = u.boss WHERE u.id = 3
SELECT u.name FROM people u JOIN people b ON b.id = u.boss WHERE b.id = 1
SELECT id FROM people WHERE id = ANY (NULL::int[])
SELECT id FROM people WHERE id = ANY ('{1,3000000000}'::bigint[])
UPDATE posts SET title = (CASE WHEN id = 1 THEN 'first' WHEN id = 2 THEN NULL WHEN id = 1 THEN 'x' ELSE title END)::varchar(3), price = (CASE WHEN id = 1 THEN 2 WHEN id = 3 THEN -1.005 END)::numeric(4, 2) WHERE id IN (1, 2, 3)
UPDATE posts SET doc = (CASE WHEN author = 1 THEN '{"b":1,"a":2}'::jsonb WHEN author = NULL THEN '1' END)::jsonb, f = (CASE WHEN id = 4 THEN 0.1 ELSE NULL END)::float8 WHERE id IN (1, 4)
BEGIN; UPDATE people SET name = 'Bo' WHERE id = 2; DELETE FROM posts WHERE id = 3; INSERT INTO posts (id, author) VALUES (9, 2)
SELECT name, p.id FROM people u JOIN posts p ON author = u.id WHERE u.id = 2 ORDER BY 2
SELECT name FROM people WHERE id IN (1, 2, 3) ORDER BY id LIMIT 2 FOR UPDATE
SELECT * FROM posts ORDER BY id DESC LIMIT 20
COMMIT
DROP TABLE people, posts
