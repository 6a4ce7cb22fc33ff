SELECT 5 # 3 + 1, |/ 16, ||/ 8, 2 BETWEEN SYMMETRIC 3 AND 1, 2 NOT BETWEEN SYMMETRIC 3 AND 1, 2 BETWEEN SYMMETRIC NULL AND 1
SELECT current_timestamp(3) - now() < '1 ms', date_trunc('second', localtimestamp(0)) = localtimestamp(0), current_time(2) IS NULL
SELECT to_number('-1,234.5', '9G999D9'), to_number('12', '999'), to_number('1234.50', 'FM999,999.00'), to_number(NULL, '9')
SELECT to_number('x', '9')
SELECT format('%s: %s%%%s', 'a', 1, NULL), sha256('a'), regexp_count('abab', 'b'), regexp_instr('abab', 'x|b'), regexp_instr('a', 'x')
SELECT format('%s %s', 1)
SELECT lpad('a', 3), rpad('a', 3), to_hex(255), to_hex(-1), to_hex(-1::bigint), like('ab', 'a%'), U&'\0061', 1::regclass FOR UPDATE
SELECT array_to_string(ARRAY[1, NULL], ',', 'x'), array_position(ARRAY[2, 1, 2], 2, 2), array_position(ARRAY[2], 2, 2)
SELECT convert_to('é', 'UTF8'), convert_from('\xc3a9', 'utf-8'), length('\xc3a9', 'UTF8'), bit_length('ab'::bytea)
SELECT encode('az', 'hex'), encode(repeat('a', 114)::bytea, 'base64'), decode('61 7A', 'hex'), decode('YWJ6', 'base64')
SELECT decode('617', 'hex')
SELECT regexp_count('bAbB', 'b', 2, 'i'), regexp_instr('abbaB', 'b+', 2, 2, 1, 'i'), regexp_instr('abb', 'b+', 1, 2), regexp_instr('a', NULL)
SELECT regexp_replace('bbbB', 'b', 'x', 2), regexp_replace('bbbB', '(b)', '<\1>', 2, 2), regexp_replace('bbbB', 'b', '', 2, 0, 'i'), regexp_replace('ab', 'b', '', 1, 3)
SELECT regexp_count('a', 'a', 0)
SELECT to_char(timestamptz '2024-03-05 04:01:02Z', 'FMDDD FMHH24 FMMI FMSS TMDay TMMonth TMMon OF TZ'), '10:00:00.56'::time(1)
SELECT date_trunc('day', timestamptz '2024-03-05 23:30Z', 'Europe/Berlin'), date_part('ms', time '10:00:01.0005')
CREATE TABLE f (id int PRIMARY KEY, n numeric, doc jsonb, made timestamptz DEFAULT current_timestamp(3))
INSERT INTO f VALUES (1 # 3, 10, '{"$ref": "a", "": 1}'), (5, 1.5, '[1]')
UPDATE f SET id = id # 1 WHERE id BETWEEN SYMMETRIC 3 AND 1 AND doc ? '$ref' RETURNING id # 8
SELECT id # 1, id # 2, made < current_timestamp(0) + INTERVAL '1 s' FROM f WHERE id = 3
SELECT concat(n, 'x'), concat_ws('-', n, n), n || '', format('%s', n), to_jsonb(n), jsonb_build_object('n', n) FROM f ORDER BY id
SELECT doc -> '$ref', doc ->> '$ref', doc -> '', doc ->> '' FROM f ORDER BY id
INSERT INTO f (id, n) VALUES (6, 99999999999999999999999.000000000000001), (7, round(1.0 / 3, 15)), (8, round(100.0 / 3, 15))
SELECT round(n, 15), to_hex(id + 4), lpad(id::text, 2) FROM f ORDER BY id
DROP TABLE f
SELECT 2 BETWEEN SYMMETRIC CASE WHEN true AND true THEN 3 END AND (1), (1, 2) BETWEEN SYMMETRIC (2, 0) AND (1, 1), 'ab'::char, |/ 4 + 5
SELECT timestamp(1) with time zone '2024-01-01 10:00:00.56Z', CAST('10:00:00.5' AS time(0) without time zone), '2024-01-01 10:00:00.56'::timestamp(1) AT TIME ZONE 'UTC'
