CREATE TYPE stage AS ENUM ('new', 'done')
CREATE TABLE carts (id serial PRIMARY KEY, n int, state stage, doc jsonb, code char(3), ip inet, u uuid, price numeric(5, 2))
CREATE TABLE items (cart int REFERENCES carts, n int CHECK (n > 0))
WITH c AS (INSERT INTO carts (n, state) VALUES (1, 'new'), (2, 'done') RETURNING id, n) INSERT INTO items SELECT * FROM c
WITH c AS (UPDATE carts SET n = n + 10 RETURNING id, n) SELECT carts.n, c.n FROM carts JOIN c USING (id) ORDER BY id
WITH c AS (UPDATE carts SET n = 0 RETURNING id, n) INSERT INTO items SELECT * FROM c
WITH c (k) AS (SELECT id FROM carts ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) UPDATE carts SET n = -n FROM c WHERE id = k RETURNING n
WITH c AS (UPDATE carts SET doc = '{"b": 1.50, "a": [1]}', code = 'a', ip = (8 + id || '.0.0.1')::inet, u = md5('a')::uuid, price = 1.5 RETURNING *) SELECT *, doc -> 'b', doc @> '{"a": [1]}', code = 'a ', ip < '10.0.0.0', price * 2 FROM c ORDER BY state
WITH c AS (UPDATE carts SET n = 5 WHERE id = 9 RETURNING id) INSERT INTO carts (id, n) SELECT 9, 5 WHERE NOT EXISTS (SELECT 1 FROM c)
WITH c AS (INSERT INTO carts (id, n) VALUES (20, 1)) INSERT INTO items VALUES (20, 1)
BEGIN
SAVEPOINT s
WITH gone AS (DELETE FROM items RETURNING cart), parents AS (DELETE FROM carts WHERE id IN (SELECT cart FROM gone)) SELECT count(*) FROM items
SELECT id FROM carts
ROLLBACK TO s
COMMIT
BEGIN READ ONLY
WITH gone AS (DELETE FROM items) SELECT 1
ROLLBACK
SELECT id, carts.n, items.n FROM carts LEFT JOIN items ON cart = id ORDER BY id
DROP TABLE items, carts
DROP TYPE stage
