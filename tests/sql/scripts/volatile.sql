CREATE SEQUENCE draws; CREATE TABLE drawn (id int PRIMARY KEY, n bigint DEFAULT nullif(nextval('draws'), 0))
INSERT INTO drawn (id) VALUES (1), (2) RETURNING n
INSERT INTO drawn VALUES (3, nullif(nextval('draws'), 0)) RETURNING n
UPDATE drawn SET n = CASE nextval('draws') WHEN 3 THEN 0 WHEN 4 THEN n + 1 END WHERE id = 3 RETURNING n
SELECT nullif(nextval('draws'), 0), id FROM drawn ORDER BY id DESC LIMIT 2
SELECT nullif(CASE WHEN id = 2 THEN nextval('draws') END, 0) FROM drawn ORDER BY id
SELECT nullif(nextval('draws'), nextval('draws'))
SELECT CASE nextval('draws') % 2 WHEN 0 THEN sum(n) WHEN 1 THEN id + 1 END FROM drawn GROUP BY id + 1 ORDER BY id + 1
SELECT CASE nextval('draws') % 2 WHEN 0 THEN rank() OVER (ORDER BY n) WHEN 1 THEN (SELECT -id) END FROM drawn ORDER BY id
SELECT CASE nextval('draws') * 0 WHEN 1 THEN nextval('draws') WHEN 0 THEN -nextval('draws') END
SELECT jsonb_build_object(nextval('draws'), id) FROM drawn ORDER BY id
SELECT jsonb_object_agg(nextval('draws'), 1)
SELECT to_jsonb(row(nextval('draws'), 2))
SELECT row(nextval('draws'), 2)::text
SELECT initcap(nextval('draws')::text)
SELECT (timestamp '2026-01-01' + nextval('draws') * interval '1 hour')::timestamp(0)
SELECT * FROM jsonb_each_text(jsonb_build_object('a', nextval('draws')))
SELECT * FROM unnest(ARRAY[nextval('draws')], ARRAY[1, 2]) WITH ORDINALITY
SELECT e.* FROM drawn, jsonb_each(jsonb_build_object('a', id, 'b', floor(random()))) e ORDER BY id
SELECT k FROM drawn, LATERAL (SELECT nextval('draws') + id AS k ORDER BY k) s WHERE id = 2
SELECT nullif(floor(random()), 1), count(*) FROM drawn GROUP BY nullif(floor(random()), 1)
SELECT nextval('draws')
DROP TABLE drawn; DROP SEQUENCE draws
