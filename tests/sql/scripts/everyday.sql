CREATE TABLE bills (id int PRIMARY KEY, number text, shop text, made timestamptz, body jsonb, email text CHECK (email ~ '^[\w.+-]{1,64}@([\w-]{1,63}\.){1,10}\w{2,}$'))
INSERT INTO bills VALUES (1, '9', 'a', '2026-01-01 12:00Z', '{"price": 20.0, "user": {"price": 1.50, "country": "c1", "note": "x \"price\": 2.0", "at": [1.10, 2, {"b": -0.00001}]}, "tags": ["x", true]}', 'ann@example.com'), (2, '10', 'b', '2026-01-01 10:00Z', '{"price": 12345678901234567890.123, "user": {"country": "1.0", "at": {"0": 5}}, "tags": "x"}', 'muller@x.jp'), (3, '100', 'b', '2026-05-02 09:00Z', '["price", {"user": null}]', NULL), (4, '1', NULL, NULL, NULL, NULL)
INSERT INTO bills (id, email) VALUES (5, 'mü×ller@example.com')
INSERT INTO bills (id, email) VALUES (5, 'a b@example.com')
SELECT email ~* '^MU\w{1,255}@\w{1,255}', email !~ '^\w+@', regexp_replace(email, '\w{1,255}@\w{1,255}', '-'), regexp_match(email, '(\w+)@(x)?'), email ~ (shop || '|^\w{6,255}@\w{1,255}') FROM bills ORDER BY id
SELECT body->'price', body->>'price', body->'user'->>'price', body->'user'->>'country', body->'user'->>'note', body->>'user', (body->'user')::text, body::text FROM bills ORDER BY id
SELECT body->'user'->'at'->0, body->'user'->'at'->>'0', body->'user'->'at'->2->>'b', body->'user'->'at'->>-1, body->'user'->'at'->>(id - 1), body->1->'user', body->1->>'user' FROM bills ORDER BY id
SELECT body #> '{user,at}', body #>> '{user,price}', body #>> '{user,at,0}', jsonb_extract_path_text(body, 'user', 'price'), body ? 'price', body ? 'country' FROM bills ORDER BY id
SELECT body @> '{"user": {"country": "c1"}}', body @> '{"price": 20}', body @> '{"tags": ["x"]}', body @> '{"tags": "x"}', body @> '["price"]', body @> '"price"', body @> '{"user": {}}', body @> '{"none": null}', body->1 @> '{"user": null}', body @> '{"price": 12345678901234567890.1230}' FROM bills ORDER BY id
SELECT part::text FROM (SELECT id, body->'tags' AS part FROM bills) AS parts ORDER BY id
SELECT number::int FROM bills ORDER BY number DESC
SELECT number::int FROM bills ORDER BY bills.number DESC
SELECT number::int FROM bills WHERE id IN (1, 2, 3) ORDER BY number DESC
SELECT number::int FROM bills ORDER BY number DESC LIMIT 1 FOR UPDATE
SELECT CASE WHEN id = 1 THEN '0' ELSE number END FROM bills ORDER BY number
SELECT DISTINCT ON (made) made::date FROM bills ORDER BY made
SELECT shop, count(*) FROM bills GROUP BY shop ORDER BY count DESC, shop
SELECT lower(shop), max(id) FROM bills GROUP BY lower ORDER BY max
SELECT trim(shop), count(*) FROM bills GROUP BY btrim ORDER BY btrim
SELECT (number COLLATE "C")::int FROM bills ORDER BY number DESC
SELECT shop FROM (SELECT shop COLLATE "C" FROM bills) AS shops ORDER BY shop
SELECT max(count) FROM (SELECT count(*) FROM bills GROUP BY shop) AS shops
SELECT count(*) FROM bills UNION SELECT 1 ORDER BY count
SELECT (SELECT max(id) FROM bills WHERE id < max) FROM (SELECT 3 AS max) AS bound ORDER BY max
SELECT made::time, to_char(made, 'YYYY "Q"Q, Day DD'), 'day:' || extract(epoch FROM made::date), 'ms:' || date_part('epoch', made) * 1000 FROM bills ORDER BY id
SELECT shop ILIKE ANY (ARRAY['A%', 'c']), shop NOT LIKE ALL ('{a,NULL}'), shop || 'x' LIKE ANY (SELECT shop || '%' FROM bills WHERE id = 2), shop ILIKE ALL ('{}') FROM bills ORDER BY id
SELECT id FROM bills b WHERE EXISTS (SELECT FROM bills WHERE shop = b.shop AND id <> b.id) ORDER BY id
SELECT f, f::text, f::real, ARRAY[f] FROM unnest('{0.00005, 1e-4, -1.5e-7, 999999, 1e6, 1767261600000, 999999999999999, 1e15, 1.25e20, 0, NaN, NULL}'::float8[]) AS f
SELECT (made - '2026-01-09 01:02:03.000005Z') / n, interval '5 microseconds' / n FROM bills, (VALUES (2), (7), (-3), (0.3)) AS v (n) ORDER BY id, n
CREATE TABLE lines (id int PRIMARY KEY, bill int REFERENCES bills, code text UNIQUE CHECK (code ILIKE ANY (ARRAY['_'])), CHECK (id # 64 > 0))
INSERT INTO lines VALUES (1, 1, 'a'), (2, 1, 'b'), (3, 2, 'c')
SELECT * FROM lines l JOIN bills b ON b.id = l.bill WHERE b.id = 1 ORDER BY l.id
SELECT l.*, o.id, n.id FROM lines l JOIN bills b ON b.id = l.bill JOIN lines o ON o.bill = b.id LEFT JOIN lines n ON n.code = b.number WHERE o.code = 'b' ORDER BY 1
DROP TABLE lines, bills
