"""Valid writes with one or two random mistakes, as a slip of the hand or a broken template makes them."""

import random
from collections.abc import Iterator

TABLE = "CREATE TABLE d (id int PRIMARY KEY, a int, s text)"
ROWS = "INSERT INTO d VALUES (1, 1, 'x'), (2, 2, 'y'), (3, NULL, 'it''s')"
WRITES = [  # spaces divide the tokens
    "DELETE FROM d WHERE id = 1",
    "DELETE FROM public . d AS x /* note */ WHERE x . a IN ( 1 , 5 ) AND s LIKE 'x%' RETURNING id , a + 1 AS b",
    "DELETE FROM ONLY d USING d AS o WHERE d . id = o . a AND o . s IS DISTINCT FROM 'x'",
    "DELETE FROM d WHERE NOT EXISTS ( SELECT 1 FROM d o WHERE o . id > d . id ORDER BY 1 LIMIT 1 )",
    "UPDATE d SET a = a + 1 , s = 'z' WHERE id = 2 AND a BETWEEN 1 AND 3",
    "UPDATE d SET ( a , s ) = ( 7 , DEFAULT ) WHERE id = 1 OR a IS NULL RETURNING *",
    "UPDATE d SET a = CASE WHEN a > 1 THEN - a ELSE CAST ( '4' AS int ) END WHERE \"id\" <> 3 :: bigint",
    # The new value must not come from `o`: a damaged condition can match several rows, and any of them may be used.
    "UPDATE d SET s = coalesce ( d . s , $$q$$ ) || E'\\n' FROM d o WHERE o . id = d . id + 1",
    "INSERT INTO d ( id , a ) VALUES ( 4 , 4 ) , ( 5 , DEFAULT ) RETURNING id",
    "INSERT INTO d VALUES ( 1 , 9 ) ON CONFLICT ( id ) DO UPDATE SET a = excluded . a WHERE d . a < 5",
    "INSERT INTO d ( id ) SELECT id + 2 FROM d WHERE id < 3 ON CONFLICT DO NOTHING",
]
STRAYS = sorted({word for text in WRITES for word in text.split()} | {*"'\";[]\\", "--", "$$", "BY", "UNION", "FOR"})


def _damage(rng: random.Random, words: list[str]) -> None:
    at = rng.randrange(len(words))
    pair, cut = words[at : at + 2], rng.randrange(len(words[at]) + 1)
    words[at : at + 2] = rng.choice(
        [
            pair[1:],
            [pair[0], *pair],
            pair[::-1],
            ["".join(pair)],
            [rng.choice(STRAYS), *pair],
            [rng.choice(STRAYS), *pair[1:]],
            [pair[0][:cut] + pair[0][cut + 1 :], *pair[1:]],
        ]
    )


def damaged(seed: int, count: int) -> Iterator[str]:
    rng = random.Random(seed)
    for _ in range(count):
        words = rng.choice(WRITES).split()
        for _ in range(mistakes := rng.choice((0, 1, 1, 1, 1, 2))):
            _damage(rng, words)
        text = " ".join(words)
        yield text if mistakes else text[: rng.randrange(1, len(text))]
