CREATE TABLE lists (id int PRIMARY KEY, a int[], doc jsonb, "Odd name" text); CREATE SEQUENCE tickets
INSERT INTO lists VALUES (1, '{3,1,2}', '{"a": 3, "b": 1, "c": 2}', 'x'), (2, '{6,4,5}', '{"d": 1}', 'y'), (3, '{}', '{}', NULL), (4, '{3,1,2}', NULL, 'z')
SELECT id, x FROM lists, unnest(a) x WHERE id = 1
SELECT id, x, a[x] FROM lists, generate_series(nullif(id, 2), cardinality(a)) x ORDER BY id
SELECT x, row_number() OVER () FROM lists, unnest(a) x WHERE id = 2 ORDER BY x
SELECT id, ARRAY(SELECT x * row_number() OVER () FROM unnest(a) x) FROM lists ORDER BY id
SELECT * FROM lists LEFT JOIN jsonb_each(doc) WITH ORDINALITY e ON true ORDER BY id
SELECT id, x FROM lists LEFT JOIN unnest(a) x ON true WHERE x IS NULL OR x > 3 ORDER BY id
SELECT -e.value::int AS e FROM lists LEFT JOIN LATERAL jsonb_each_text(doc) e ON true ORDER BY e
SELECT id AS e, array_agg(e.key) FROM lists LEFT JOIN LATERAL jsonb_each(doc) e ON true GROUP BY 1 ORDER BY e
SELECT DISTINCT ON (x) x FROM jsonb_array_elements('[10, 9, 9]') x ORDER BY x
SELECT x::int, count(*) FROM jsonb_array_elements_text('[10, 9, 9]') x WHERE x <> '' GROUP BY x ORDER BY x
SELECT k, k FROM lists, jsonb_object_keys(doc) k ORDER BY k DESC LIMIT 3
SELECT d::date, (SELECT count(*) FROM lists WHERE id < extract(day FROM d)) FROM generate_series(timestamp '2026-01-01', '2026-01-03', '1 day') d ORDER BY d DESC
SELECT -x AS x FROM lists, unnest(a) x WHERE id = 1 AND 1 = 1 ORDER BY x
SELECT e.value, l.id FROM lists l, jsonb_each_text(doc) e WHERE e.key > 'a' AND l.id < 3 ORDER BY e.key
SELECT x FROM lists, jsonb_array_elements(doc) x WHERE jsonb_typeof(doc) = 'array'
SELECT * FROM lists, unnest(a) u (id) WHERE lists.id = 1
SELECT x, count(*), array_agg(id ORDER BY id) FROM lists, unnest(a) x GROUP BY x ORDER BY x
SELECT id, array_agg(x) FILTER (WHERE x > 1) FROM lists, unnest(a) x WHERE id + 0 IN (1, 2, 3, 4, 5, 6, 7) GROUP BY id HAVING sum(x) > 0 ORDER BY id LIMIT 3
SELECT s.* FROM lists JOIN (SELECT id, array_agg(x) FROM lists, unnest(a) x GROUP BY id) s USING (id) WHERE "Odd name" > 'x' ORDER BY id
SELECT id, (SELECT kept FROM (SELECT id, array_agg(x) AS kept FROM lists, unnest(a) x GROUP BY id) s WHERE s.id = l.id) FROM lists l ORDER BY id
SELECT e.* FROM lists, jsonb_each(coalesce(doc, '{}') || jsonb_build_object('z', id)) WITH ORDINALITY e WHERE id + 0 = 1
SELECT id, array_agg(x) FROM lists, unnest(a, ARRAY[id, 0]) u (x, y) GROUP BY ROLLUP (id) HAVING id > 0 ORDER BY id
BEGIN; UPDATE lists SET a = '{9,7,8}' WHERE id = 3; SELECT x FROM lists, unnest(a) x WHERE id + 0 = 3
SELECT id, array_agg(x) FROM lists, unnest(a) x GROUP BY id ORDER BY id
UPDATE lists SET a = s.a FROM (SELECT id, array_agg(x + 1) AS a FROM lists, unnest(a) x GROUP BY id) s WHERE s.id = lists.id; SELECT a FROM lists ORDER BY id
ROLLBACK
SELECT * FROM lists, unnest(a) WHERE id = 1 AND unnest > 0
SELECT x, x.x, x.* FROM lists, unnest(a) x WHERE id = 1 AND x > 0
SELECT e, to_jsonb(e), e.* FROM lists LEFT JOIN LATERAL jsonb_each_text(doc) e ON true ORDER BY id
SELECT jsonb_agg(e), count(e) FROM lists, jsonb_each(doc) e WHERE id = 1 AND e.key <> ''
SELECT (e).key FROM lists, jsonb_each(doc) e WHERE id = 1 AND e.key <> ''
SELECT to_jsonb(s) FROM (SELECT e FROM lists, jsonb_each(doc) e WHERE id = 1 AND e.key <> '') s
SELECT * FROM lists l (k), unnest(a, ARRAY[k]) u (x) WHERE k = 2 AND x > 0
SELECT * FROM lists JOIN (VALUES (2, 'two')) v (id) USING (id), unnest(a) x WHERE x > 0
SELECT * FROM (SELECT id, id, id + 1, a FROM lists) s, unnest(a) x WHERE x > 3
SELECT to_jsonb(s), x FROM (SELECT id + 1, upper("Odd name"), a FROM lists) s, unnest(a) x WHERE x > 3
SELECT * FROM (VALUES (ARRAY[2, 1]), (ARRAY[9, 8]), (ARRAY[2, 1])) v (a), unnest(a) x WHERE x > 0
SELECT * FROM generate_series(3, 1, -1) i, generate_series(1, i) j
SELECT id, x FROM lists, unnest(a) x WHERE x > 0 ORDER BY id LIMIT 5 FOR UPDATE OF lists
SELECT x AS id, sum(x) OVER (ROWS 1 PRECEDING) FROM lists, unnest(a) x WHERE id = 2 AND x > 0
SELECT x FROM lists, unnest(a) x WHERE x > 0 UNION SELECT 0 ORDER BY 1
SELECT DISTINCT x FROM lists, unnest(a) x WHERE x > 0 ORDER BY 1
SELECT every(x > 0), array_agg(DISTINCT x), array_agg(x ORDER BY id) FROM lists, unnest(a) x WHERE x > 0
SELECT unnest(a) AS x, count(*) FROM lists GROUP BY 1 ORDER BY 2, 1 LIMIT 4
SELECT id % 2 AS id, unnest(array_agg(id ORDER BY id)) FROM lists GROUP BY id % 2 ORDER BY 1 LIMIT 3
SELECT id, unnest(a), generate_subscripts(a, 1) FROM lists ORDER BY id DESC LIMIT 4
SELECT id, unnest('{b,a}'::text[]), regexp_split_to_table('c d', ' ') FROM lists ORDER BY id DESC LIMIT 3
SELECT id, unnest(a), row_number() OVER (ORDER BY -id) FROM lists ORDER BY id LIMIT 4
SELECT unnest(ARRAY(SELECT id FROM lists ORDER BY -id)) ORDER BY 1 LIMIT 2
SELECT l.id, o.id FROM lists l, LATERAL (SELECT id FROM lists WHERE id > l.id ORDER BY id DESC LIMIT 2) o ORDER BY l.id
SELECT o.* FROM lists l, LATERAL (SELECT x % 2 AS odd, count(*) AS n FROM unnest(l.a) x GROUP BY odd ORDER BY n DESC) o WHERE id = 1
SELECT o.* FROM lists l, LATERAL (SELECT DISTINCT x FROM unnest(l.a) x ORDER BY x) o WHERE id = 1
SELECT o.* FROM lists l, LATERAL (SELECT x, x + 1, (SELECT x * 2) AS twice FROM unnest(l.a) x ORDER BY twice) o WHERE id = 1
SELECT x, (SELECT "Odd name" FROM lists WHERE id = x) FROM unnest(ARRAY[4, 9, 1, 2]) x
SELECT id FROM lists WHERE EXISTS (SELECT * FROM unnest(a) x WHERE x > 5 LIMIT 1) AND 6 = ANY (a)
WITH RECURSIVE walk (id, depth) AS (SELECT 1, 0 UNION ALL SELECT x, depth + 1 FROM walk JOIN lists USING (id), unnest(a) x WHERE depth < 2) SELECT * FROM walk ORDER BY 2, 1
WITH lists AS (SELECT a FROM lists ORDER BY id DESC) SELECT x FROM lists, unnest(a) x WHERE x > 1
WITH v AS (VALUES (1), (2)) SELECT unnest(ARRAY[3, 1]) FROM v ORDER BY 1 LIMIT 3
SELECT nextval('tickets'), l, NULL, 'a', l.doc FROM lists l ORDER BY doc DESC LIMIT 2
SELECT nextval('tickets') + (SELECT max(x) FROM unnest(a) x) + rank() OVER (ORDER BY id) FROM lists ORDER BY -id LIMIT NULL OFFSET '1'
SELECT s.nextval, s.id FROM (SELECT nextval('tickets'), id FROM lists ORDER BY -id LIMIT 2) s
SELECT nextval('tickets') AS id FROM lists ORDER BY lists.id DESC LIMIT 1
SELECT nextval('tickets') AS n FROM lists WHERE id = 1 ORDER BY n LIMIT 1
SELECT id, nextval('tickets') FROM lists GROUP BY id HAVING id > 1 ORDER BY id DESC FETCH FIRST 2 ROWS ONLY
SELECT nextval('tickets') FROM lists LIMIT 0
SELECT nextval('tickets'), currval('tickets'), id FROM lists ORDER BY id DESC LIMIT 1 FOR UPDATE
SELECT setval('tickets', id * 100) FROM lists ORDER BY id DESC LIMIT 1
INSERT INTO lists SELECT nextval('tickets'), '{7}', NULL, "Odd name" FROM lists ORDER BY id DESC LIMIT 2 RETURNING *
UPDATE lists SET "Odd name" = s.kept FROM (SELECT id, string_agg(x::text, '') AS kept FROM lists, unnest(a) x WHERE x <> 1 GROUP BY id) s WHERE s.id = lists.id
UPDATE lists SET a = ARRAY[nextval('tickets')::int] FROM unnest(ARRAY[2]) x, generate_series(2, x) y WHERE id = y
SELECT * FROM lists ORDER BY id
DROP TABLE lists; DROP SEQUENCE tickets
