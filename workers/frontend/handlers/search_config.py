"""FT.SYN…, FT.DICT…, FT.CONFIG and FT.ALIASLIST: synonyms, dictionaries and search settings, shared by all nodes.

A change reaches the index processes the same way as a new index does, before the client gets its reply.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec import structs

from nodedb_node.errors import Kind
from workers import resp
from workers.engines.search.dialects import USUAL_DIALECT
from workers.engines.search.lexicon import Lexicon, synonym_groups_by_word
from workers.engines.search.schema import SchemaError, is_valid_name, to_str
from workers.engines.search.wire import HITS_MAX, ROWS_MAX
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.search import UNKNOWN, require_accessible_index

NO_WORD = "ERR words of synonyms and dictionaries must be valid UTF-8"


async def _change_lexicon(ctx: HandlerContext, words: list[bytes], change: Callable[[Lexicon], Lexicon]) -> int:
    """Applies a change to the lexicon, and returns the number of words added. Raises SchemaError."""
    if not all(is_valid_name(to_str(word)) for word in words):
        raise SchemaError(NO_WORD)
    grown = [0]

    def changed(schemas: Any) -> Any:
        after = change(schemas.lexicon)
        grown[0] = after.size - schemas.lexicon.size
        return schemas.with_lexicon(after)

    await ctx.indexes.change(changed)
    return grown[0]


async def dictadd(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.DICTADD dictionary word …: returns the number of new words."""
    name, words = to_str(argv[1]), [to_str(word) for word in argv[2:]]
    return resp.encode(
        await _change_lexicon(ctx, argv[1:], lambda lexicon: lexicon.with_dictionary_words(name, words)), ctx.resp
    )


async def dictdel(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    name, words = to_str(argv[1]), [to_str(word) for word in argv[2:]]
    return resp.encode(
        -await _change_lexicon(ctx, argv[1:], lambda lexicon: lexicon.without_dictionary_words(name, words)), ctx.resp
    )


async def dictdump(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    await ctx.indexes.wait_until_loaded()
    words = ctx.search.schemas.lexicon.dictionaries.get(to_str(argv[1]), [])
    return resp.encode_set_header(len(words), ctx.resp) + b"".join(resp.encode(word, ctx.resp) for word in words)


async def synupdate(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.SYNUPDATE index group [SKIPINITIALSCAN] word …: the synonyms apply to all documents at once."""
    schema = await require_accessible_index(ctx, argv[1], to_str(argv[0]))
    words = argv[4:] if argv[3].lower() == b"skipinitialscan" else argv[3:]
    if not words:
        return resp.error(Kind.SYNTAX.value)
    index, group = schema.name, to_str(argv[2])
    await _change_lexicon(ctx, argv[2:], lambda lexicon: lexicon.with_synonyms(index, group, map(to_str, words)))
    return resp.OK


async def syndump(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.SYNDUMP index: returns each word's synonym groups."""
    schema = await require_accessible_index(ctx, argv[1], to_str(argv[0]))
    found: dict[resp.Value, resp.Value] = {
        word: [*groups]
        for word, groups in synonym_groups_by_word(ctx.search.schemas.lexicon.synonyms.get(schema.name, {})).items()
    }
    return resp.encode(found, ctx.resp)


async def aliaslist(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.ALIASLIST index: returns the index's aliases."""
    schema = await require_accessible_index(ctx, argv[1], "ft.aliaslist")
    schemas, name = ctx.search.schemas, to_str(argv[1])
    if schema.name != name:
        return resp.error(UNKNOWN)
    aliases = [alias for alias, of in schemas.aliases.items() if of == name]
    return resp.encode_set_header(len(aliases), ctx.resp) + b"".join(resp.encode(alias, ctx.resp) for alias in aliases)


# The settings that FT.CONFIG SET can change, as (minimum, maximum, default), and the read-only ones.
SETTINGS = {"TIMEOUT": (0, 1 << 31, 0), "DEFAULT_DIALECT": (1, 4, USUAL_DIALECT)}
FIXED = {"MAXSEARCHRESULTS": HITS_MAX, "MAXAGGREGATERESULTS": ROWS_MAX, "MAXPREFIXEXPANSIONS": (1 << 32) - 1}


async def config_get(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.CONFIG GET name, or *."""
    await ctx.indexes.wait_until_loaded()
    values = {name: str(usual) for name, (_, _, usual) in SETTINGS.items()} | ctx.search.schemas.settings
    values |= {name: str(value) for name, value in FIXED.items()}
    wanted = to_str(argv[2]).upper()
    found: dict[resp.Value, resp.Value] = {name: value for name, value in values.items() if wanted in ("*", name)}
    if ctx.resp == 3:
        return resp.encode(found, 3)
    return resp.encode([[name, value] for name, value in found.items()], 2)


async def config_set(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.CONFIG SET name value, for all nodes."""
    name, value = to_str(argv[2]).upper(), resp.integer(argv[3])
    if name not in SETTINGS:
        return resp.error("Not modifiable at runtime" if name in FIXED else "No such configuration option")
    low, high, _ = SETTINGS[name]
    if value is None or not low <= value <= high:
        return resp.error(f"ERR {name} must be a number from {low} to {high}")
    await ctx.indexes.change(
        lambda schemas: structs.replace(schemas, settings=schemas.settings | {name: str(value)}),
    )
    return resp.OK


HANDLERS = {
    "ft.dictadd": dictadd,
    "ft.dictdel": dictdel,
    "ft.dictdump": dictdump,
    "ft.synupdate": synupdate,
    "ft.syndump": syndump,
    "ft.aliaslist": aliaslist,
    "ft.config|get": config_get,
    "ft.config|set": config_set,
}
