CREATE TABLE bills (id int PRIMARY KEY, code text, paid boolean)
CREATE TABLE payments (bill int PRIMARY KEY, amount int)
INSERT INTO bills VALUES (1, '7', true), (2, '007', false), (3, '7.2', NULL)
INSERT INTO payments VALUES (1, 100), (2, NULL)
DELETE FROM bills WHERE id <> ALL (NULL::int[])
DELETE FROM bills WHERE NOT id = ANY ((SELECT array_agg(bill) FROM payments WHERE amount > 500)::int[])
SELECT id > ALL (NULL), id <> ALL ('{}'::int[]), id <> ALL (SELECT unnest(NULL::int[])) FROM bills
DELETE FROM bills WHERE code = 7
DELETE FROM bills WHERE code IN (7, 8)
DELETE FROM bills WHERE code IN (SELECT bill + 6 FROM payments)
DELETE FROM bills WHERE paid = 1
SELECT p IS NULL, p IS NOT NULL FROM bills b LEFT JOIN payments p ON p.bill = b.id ORDER BY id
DELETE FROM bills WHERE id IN (SELECT id FROM bills LEFT JOIN payments p ON bill = id GROUP BY id HAVING count(p) > 0)
SELECT id FROM bills
DROP TABLE bills, payments
