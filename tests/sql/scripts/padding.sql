CREATE TABLE padding (id int PRIMARY KEY, c char(3), t text); INSERT INTO padding VALUES (1, 'a', 'a'), (2, 'b', 'b'), (3, NULL, NULL)
SELECT coalesce(NULL::char(3), 'z'), coalesce('a'::char(3), 'z'), coalesce(NULL::char(3), 'z '), coalesce(NULL::char(3), 'longer '), coalesce(NULL::char(3), '')
SELECT coalesce(t::char(3), 'z') FROM padding ORDER BY id
SELECT coalesce(t::char(3), 'y') FROM padding ORDER BY id
SELECT coalesce(t::char(3), 'y ') FROM padding ORDER BY id
SELECT coalesce(t::char(3), 'yes') FROM padding ORDER BY id
SELECT c, coalesce(c, 'a'), CASE id WHEN 1 THEN t::char(3) WHEN 2 THEN 'a' END, CASE id WHEN 2 THEN 'a ' ELSE coalesce(c, 'a') END FROM padding ORDER BY id
SELECT id, coalesce(c, 'a') FROM padding ORDER BY 1
SELECT coalesce(c, 'z') FROM padding WHERE id = 3
SELECT *, coalesce(c, 'z'), greatest(c, 'ab'), coalesce(c, NULL) FROM padding ORDER BY id
VALUES ('a'::char(3)), ('a'), ('b '), (NULL)
SELECT * FROM (VALUES ('a'::char(3)), ('a'), ('b ')) v
SELECT x, x || '!', length(x), x = 'b', x::text FROM (VALUES ('a'::char(3)), ('b '), (NULL)) v (x) ORDER BY x
SELECT 'a'::char(3) UNION ALL SELECT 'a' UNION ALL SELECT 'b '
SELECT 'a'::char(3) UNION SELECT 'b' ORDER BY 1
SELECT 'z' UNION SELECT c FROM padding ORDER BY 1
SELECT c FROM padding EXCEPT SELECT 'a' ORDER BY 1
SELECT count(*) FROM (SELECT 'a'::char(3) UNION SELECT 'a' UNION SELECT 'a ') u
SELECT coalesce(t::char(3), 'z'), count(*) FROM padding GROUP BY 1 HAVING coalesce(t::char(3), 'z') <> 'b' ORDER BY 1
SELECT count(*) FROM padding GROUP BY coalesce(c, 'a') ORDER BY 1
SELECT DISTINCT coalesce(c, 'z') AS x FROM padding ORDER BY x
SELECT coalesce(max(c), 'z'), (SELECT coalesce(NULL::char(2), 'y')) FROM padding WHERE id > 2
WITH filled AS (SELECT id, coalesce(c, 'z') AS c FROM padding) SELECT f.c, p.id FROM filled f LEFT JOIN padding p USING (c) ORDER BY f.id
SELECT coalesce(c, 'z') FROM padding ORDER BY id FOR UPDATE
SELECT c, id FROM padding UNION ALL SELECT 'a', 9 ORDER BY id
SELECT c FROM padding WHERE id = 1 UNION ALL SELECT 'a' UNION ALL SELECT NULL UNION ALL SELECT 'abc'
SELECT coalesce(c, 'z') FROM padding WHERE id = 1 UNION ALL SELECT 'abc' UNION ALL SELECT 'y'
SELECT c FROM padding WHERE id > 9 UNION SELECT coalesce(c, 'z') FROM padding WHERE id > 9
SELECT coalesce(c, 'z') AS x, ROW(id, 1), generate_series(1, 2) FROM padding ORDER BY id, 3
SELECT lag(c, 1, 'z') OVER (ORDER BY id) = 'z', 'z' = ANY (ARRAY[c, 'z']), coalesce(c, 'z') || '!' FROM padding ORDER BY id
SELECT x FROM (SELECT 'a'::char(3) UNION ALL SELECT 'b ') u (x) WHERE x = 'b'
BEGIN; DECLARE mixed CURSOR FOR SELECT coalesce(c, 'z') FROM padding ORDER BY 1; FETCH ALL FROM mixed
COMMIT
SELECT coalesce(c, 'z') = c, coalesce(c, 'z') IN ('z ', 'a') FROM padding ORDER BY id
UPDATE padding SET t = coalesce(c, 'z ') WHERE id = 1 RETURNING t, coalesce(c, 'z')
INSERT INTO padding SELECT id + 3, coalesce(c, 'z'), coalesce(c, 'z ') FROM padding
INSERT INTO padding VALUES (7, 'a'::char(3), 'a'::char(3)), (8, 'b', 'b')
WITH gone AS (DELETE FROM padding WHERE id IN (2, 3) RETURNING coalesce(c, 'z') AS x) SELECT x || '!' FROM gone ORDER BY 1
SELECT * FROM padding ORDER BY id
DROP TABLE padding
CREATE TABLE mixed (id int PRIMARY KEY, c char(3))
INSERT INTO mixed VALUES (1, 'a'), (2, 'bc'), (3, NULL)
SELECT coalesce(c, 'a') LIKE '___', concat(CASE WHEN id = 2 THEN 'x ' ELSE c END, '|'), octet_length(greatest(c, 'b')) FROM mixed ORDER BY id
SELECT concat(m, '|') FROM (SELECT id, coalesce(c, 'z') AS m FROM mixed) AS part ORDER BY id
SELECT coalesce(c, 'z') LIKE '___' FROM mixed GROUP BY coalesce(c, 'z') ORDER BY 1
DROP TABLE mixed
