CREATE TABLE j (id int PRIMARY KEY, doc jsonb, price numeric(6, 2), made timestamptz, name text)
INSERT INTO j VALUES (1, '{"a": {"b": [1, 2.50, "x"]}, "k": null, "0": true}', 1.50, '2024-01-01 09:00:00.000 +00:00', 'a')
INSERT INTO j (id, doc) SELECT * FROM unnest('{2,3,4,5}'::int[], '{"[1, \"a\", [2]]","{}","\"a\"",NULL}'::jsonb[])
SELECT doc #> '{a,b}', doc #>> '{a,b,-1}', doc #>> ARRAY['a', 'b', '1'], doc #> '{0}', doc #>> '{k}', doc #>> '{}' FROM j ORDER BY id
SELECT doc -> 'a' -> 'b' ->> 0, doc -> -1, doc -> name #>> '{b,0}', doc -> 'k' IS NULL, doc['k'] FROM j WHERE id <> 4 ORDER BY id
SELECT doc @> '{}', doc @> '{"a": {"b": [2.5]}}', doc @> '"a"', doc @> '[2]', doc @> '{"0": 1}', '[[2], 1]' <@ doc FROM j ORDER BY id
SELECT doc ? 'a', doc ?| ARRAY['k', 'z'], doc ?& '{a,k}', jsonb_exists(doc, 'k'), jsonb_typeof(doc) FROM j ORDER BY id
SELECT id FROM j WHERE doc ? 'a' AND doc #>> '{a,b,2}' = 'x' OR NOT doc ?| '{a}' ORDER BY 1
SELECT doc || '{"k": 1}', doc - 'a', doc - ARRAY['k', '0'], doc #- '{2,0}', jsonb_strip_nulls(doc) FROM j WHERE id < 4 ORDER BY id
SELECT jsonb_set(doc, '{a,b,9}', '7'), jsonb_set(doc, '{n}', '7', false), jsonb_set(doc, '{x,y}', '7'), doc ->> 'k' || name FROM j WHERE id = 1
SELECT doc - 0, jsonb_array_length(doc), jsonb_extract_path(doc, '2', '0'), json_extract_path_text(doc::json, '1') FROM j WHERE id = 2
SELECT doc - 'a' FROM j
SELECT jsonb_array_length(doc) FROM j
SELECT doc @> '{' FROM j
SELECT x FROM unnest('{10,9,-1,-1.5,-10,0,0.5,true,false,null,[],[2],"[1,1]","{}","\"b\"","\"ab\"","\"a\""}'::jsonb[]) AS u(x) ORDER BY x
SELECT id, doc > '"b"', '1.0'::jsonb = '1' FROM j ORDER BY doc DESC
SELECT doc FROM j UNION SELECT '3'::jsonb ORDER BY 1
SELECT jsonb_build_object('p', price, name, made, 'd', doc, 'f', id::float8, 'n', NULL), to_jsonb(price), to_jsonb(j) FROM j WHERE id = 1
SELECT json_build_array(id, name, price)::text, json_build_object('a', id)::text, json_build_array()::text FROM j ORDER BY id
SELECT json_agg(name ORDER BY id DESC)::text, jsonb_agg(price) FILTER (WHERE id > 9), jsonb_object_agg(id, price) FROM j
SELECT coalesce(jsonb_agg(r ORDER BY id), '[]') FROM (SELECT id, price, made FROM j) r
SELECT row_to_json(r)::text FROM (SELECT price, name FROM j WHERE id = 2) r
SELECT j.id, jsonb_agg(o) FROM j LEFT JOIN j o ON o.id = j.id + 4 GROUP BY j.id ORDER BY 1
SELECT jsonb_build_object('n', sum(price) / 3 + id > 1, 's', sum(price) + id), (SELECT to_jsonb(j.made)) FROM j GROUP BY id ORDER BY id
SELECT jsonb_build_object(name, 1) FROM j WHERE id = 1
SELECT e, jsonb_typeof(e.value) FROM j, jsonb_array_elements(doc #> '{a,b}') e ORDER BY 1
SELECT key, value, ordinality FROM j, jsonb_each_text(doc) WITH ORDINALITY WHERE id = 1 ORDER BY 3
SELECT jsonb_object_keys(doc) FROM j WHERE id = 1
SELECT jsonb_array_elements_text('[1, "a", null]'), '{"a": 1}'::jsonb ? 'a'
UPDATE j SET doc = jsonb_set(doc - 'k', '{a}', to_jsonb(price)) || '{"z": []}' WHERE doc ? 'k' RETURNING doc
DELETE FROM j WHERE doc @> '[1]' RETURNING id
DROP TABLE j
SELECT d -> '$', d ->> '$', d ->> '/a', d ->> '$.a', d -> '$[0]', d ->> '*', d::json ->> '$' FROM (SELECT '{"$": 1, "/a": 2, "a": 3, "$.a": 4, "$[0]": 5, "*": 6}'::jsonb AS d) AS s
SELECT k, d -> k, d ->> k, d::json ->> k FROM (SELECT '{"$": 1, "/a": 2, "a": 3, "": 4, "x\"y": 5, "a.b": 6}'::jsonb AS d) AS s, (VALUES ('$'), ('/a'), ('a'), ('$.a'), (''), ('*'), ('x"y'), ('a.b'), ('$x'), (NULL)) AS v (k) ORDER BY k
SELECT jsonb_each_text.key FROM jsonb_each_text('{"x": "1", "y": "2"}'::jsonb) WHERE jsonb_each_text.value = '1'
SELECT array_agg(ARRAY[k::bytea, '\xff00'::bytea, NULL] ORDER BY k), ARRAY[ARRAY[1, 2], ARRAY[3, NULL]] FROM (VALUES ('a'), ('b')) AS v (k)
SELECT ARRAY[ARRAY[1, 2], ARRAY[3]]
