CREATE TABLE corners (id int PRIMARY KEY, c char(3), v varchar(5), j jsonb, a inet, t text)
INSERT INTO corners VALUES (1, 'a', 'a ', '1', '10.0.0.2', 'abc'), (2, 'b', 'b', '1.0', '9.0.0.1', 'abcd'), (3, NULL, NULL, NULL, NULL, NULL)
SELECT repeat(t, 40)::name, repeat('é', 40)::name, t::"char", ARRAY[t]::char[], ARRAY[t]::char(2)[], ARRAY[[t]]::varchar(2)[] FROM corners ORDER BY id
SELECT parse_ident('a.' || repeat('x', 66))::name[], 'abc'::name, '{abc}'::varchar(2)[], NULL::varchar(2)[], ARRAY[]::varchar(2)[]
SELECT coalesce(v, 'x') = c, CASE WHEN id > 0 THEN v END = c, nullif(v, '') = c, (SELECT v) = c, greatest(v, 'a') = c, lag(v, 0) OVER () = c, pg_typeof(coalesce(v, 'x')) FROM corners ORDER BY id
SELECT ARRAY['a '::char(3)] = ARRAY['a'::char(3)], ARRAY['a '::char(3)] @> ARRAY[c], array_position(ARRAY['a '::char(3)], 'a'), ARRAY[c] = '{"a "}', ARRAY[c] && '{"a "}' FROM corners ORDER BY id
SELECT (ARRAY[c])[1], concat((ARRAY[c])[1], '|'), (ARRAY[c])[1] = 'a ', concat(unnest(ARRAY[c]), '|') FROM corners ORDER BY id
SELECT concat(u, '|'), u = 'a ' FROM corners, unnest(ARRAY[c]) u ORDER BY id
SELECT concat((m).c, '|'), (m).c = 'a ', (m).a > '9.0.0.1', (m).a::text FROM corners m ORDER BY id
SELECT (r).a, (r).c FROM (SELECT unnest(array_agg(m)) AS r FROM corners m) s ORDER BY 1
SELECT (array_agg(c ORDER BY id))[1], 'a ' = ANY (array_agg(c)), ((array_agg(m ORDER BY id))[1]).a > '9.0.0.1' FROM corners m
SELECT max(x), min(x), greatest('a'::bpchar, 'a  '::bpchar) FROM (VALUES ('a'::bpchar), ('a  '::bpchar)) v (x)
SELECT count(*) FROM (SELECT j FROM corners UNION SELECT j FROM corners) u
WITH w AS (SELECT id, j FROM corners WHERE id > 1) SELECT id, j, 1 + 1 FROM w UNION SELECT 7, '[2.50]', 2 UNION SELECT id, j, 2 FROM w ORDER BY id DESC, 2 LIMIT 3
SELECT id, (SELECT count(*) FROM (SELECT m.j UNION SELECT '1.00') u) FROM corners m ORDER BY id
SELECT j FROM corners EXCEPT SELECT '1'::jsonb
SELECT count(*) FROM (SELECT id, j FROM corners INTERSECT SELECT 2, '1'::jsonb) u
SELECT j, count(*), grouping(j) FROM corners GROUP BY ROLLUP (j) ORDER BY 3, 2
SELECT count(*) FROM (SELECT j AS k, id > 0, count(*) FROM corners GROUP BY CUBE (k, id > 0) ORDER BY k) u
SELECT jsonb_array_length(jsonb_agg(DISTINCT j)), cardinality(array_agg(DISTINCT j)) FROM corners
SELECT count(*) OVER (PARTITION BY j) FROM corners ORDER BY id
SELECT (SELECT count(*) FROM (SELECT DISTINCT * FROM (SELECT j FROM corners) s) u), (SELECT count(*) FROM (SELECT DISTINCT ON (j) m.* FROM corners m) u)
SELECT (SELECT count(*) FROM (SELECT j, (SELECT 1) FROM corners GROUP BY j) u), (SELECT count(*) FROM (SELECT j, random() FROM corners GROUP BY j) u)
SELECT count(*) FROM (SELECT DISTINCT jsonb_array_elements('[1, 1.0]')) u, corners WHERE id = 1
SELECT DISTINCT * FROM corners ORDER BY id
SELECT * FROM corners GROUP BY id ORDER BY id
SELECT (-3)::bit(4), 5::bit(40), 6::bit, B'101'::bit(5), B'101'::bit varying(2), bit '101', CAST(5 AS bit(4))::int FROM corners WHERE id = 1
SELECT B'101' >> -1, B'101' << -1, B'101' << 1, '10:00:00+02'::timetz, ARRAY['10:00:01.5-02:30'::timetz]
SELECT corr(x, y), regr_slope(x, y), regr_intercept(x, y), regr_r2(x, y) FROM (VALUES (1::float8, 2::float8), ('NaN', 3), (4, 7)) v (x, y)
SELECT regexp_replace(t, 'b*', 'X', 'g'), regexp_replace(t, '(a|ab)(c|bcd)?', '<\1-\2-\&\\>'), substring(t, 'a?(?:ab)?'), regexp_match(t, '(x)?(a|ab)(c|bcd)') FROM corners ORDER BY id
SELECT regexp_count(t, 'b*'), regexp_instr(t, 'b*', 1, 3, 1), regexp_split_to_array(t, 'a?(ab)?'), regexp_replace(t, 'B*|z', 'é', 2, 2, 'i'), regexp_replace(t, 'b*', '-', 2, 0) FROM corners ORDER BY id
SELECT regexp_split_to_table('éaéab', 'a|.b|ab'), regexp_replace('éaé', 'a*', '-', 'g'), regexp_replace(' a b ', '^\s+|\s+$', '', 'g'), regexp_count('ab', '', 3), regexp_count('ab', '', 4)
SELECT regexp_replace(t, v, t, 'g'), regexp_count(t, v), regexp_split_to_array(t, trim(v)), regexp_replace(t, 'b*', NULL) FROM corners ORDER BY id
DROP TABLE corners
