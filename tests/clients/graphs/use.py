"""python use.py CLIENT PORT…: uses the node at each port as programs with this FalkorDB client or framework do.

Fails if something is wrong. No model is called: embeddings count a few words.
"""

import asyncio
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

from falkordb import FalkorDB
from redis import ResponseError

HOST = "127.0.0.1"


def embed(text):
    return [text.lower().count(word) + 0.01 for word in ("cat", "dog", "fish")]


def refused(action, words):
    try:
        action()
    except ResponseError as error:
        assert words in str(error), error
    else:
        raise AssertionError(f"expected the error '{words}'")


def use_falkordb(port):
    db = FalkorDB(HOST, port)
    graph = db.select_graph("social")
    given = {"name": 'Zoë "Z" \\', "scores": [1, 2.5], "active": True}
    made = graph.query(
        "CREATE (a:Person)-[:KNOWS {since: 2020}]->(:Person {name: 'Bob'}) SET a = $given", {"given": given}
    )
    assert (made.nodes_created, made.relationships_created, made.properties_set) == (2, 1, 5)
    ((node, edge, path, other),) = graph.ro_query(
        "MATCH p = (a)-[e]->() RETURN a, e, p, {none: null, vector: vecf32([1, 2])}"
    ).result_set
    assert (node.labels, node.properties) == (["Person"], given)
    assert (edge.relation, edge.src_node, edge.properties) == ("KNOWS", node.id, {"since": 2020})
    assert (path.first_node(), path.edge_count(), other) == (node, 1, {"none": None, "vector": [1.0, 2.0]})

    graph.create_node_range_index("Person", "name")
    refused(lambda: graph.create_node_range_index("Person", "name"), "already indexed")
    assert "Node By Index Scan" in graph.explain("MATCH (p:Person {name: $name}) RETURN p", {"name": "Bob"}).operations
    graph.create_node_unique_constraint("Person", "name")
    assert [constraint["properties"] for constraint in graph.list_constraints()] == [["name"]]
    refused(lambda: graph.query("CREATE (:Person {name: 'Bob'})"), "unique constraint violation")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: graph.query("MERGE (:Tag {id: $id})", {"id": number // 8}), range(40)))
    assert graph.query("MATCH (t:Tag) RETURN count(t)").result_set == [[5]]

    refused(
        lambda: graph.query("UNWIND range(1, 9999) AS a UNWIND range(1, 99999) AS b RETURN max(b)", timeout=50),
        "timed out",
    )
    ((day, span),) = graph.query(
        "CREATE (e:Event {day: date('2024-02-29')}) RETURN e.day, duration('P1M2D')"
    ).result_set
    assert (day.isoformat(), span.months, span.days) == ("2024-02-29", 1, 2)
    assert graph.profile("MATCH (t:Tag) RETURN t").structured_plan.profile_stats.records_produced == 5
    assert graph.copy("social-copy").query("MATCH (t:Tag) RETURN count(t)").result_set == [[5]]
    assert "social" in db.list_graphs()
    graph.delete()
    refused(lambda: graph.ro_query("RETURN 1"), "empty key")


def use_bulk_loader(port):
    count = 9000  # Three parts.
    with tempfile.TemporaryDirectory() as directory:
        people, knows = Path(directory, "Person.csv"), Path(directory, "KNOWS.csv")
        people.write_text("id,name\n" + "".join(f"{number},person {number}\n" for number in range(count)))
        knows.write_text("source,target,since\n" + "".join(f"{number},{number % 2},2020\n" for number in range(count)))
        url = f"redis://{HOST}:{port}?socket_timeout=120"
        loader = [sys.executable, "-m", "falkordb_bulk_loader.bulk_insert", "loaded", "-u", url]
        subprocess.run([*loader, "-n", people, "-r", knows, "-b", "15", "-t", "15"], check=True)
    graph = FalkorDB(HOST, port, socket_timeout=120).select_graph("loaded")
    assert graph.query("MATCH ({id: 8999})-[k]->(p) RETURN k.since, p.name").result_set == [[2020, "person 1"]]
    ranks = "CALL algo.pageRank('Person', 'KNOWS') YIELD node, score WHERE score > 0.4 RETURN node.id"
    assert sorted(graph.query(ranks).result_set) == [[0], [1]]
    sizes = "CALL algo.WCC(null) YIELD componentId WITH componentId, count(*) AS size RETURN size"
    assert graph.query(sizes).result_set == [[count // 2]] * 2
    graph.delete()


def use_langchain(port):
    from langchain_core.documents import Document
    from langchain_core.embeddings import Embeddings
    from langchain_falkordb import FalkorDBChatMessageHistory, FalkorDBGraph, FalkorDBVector, SearchType
    from langchain_falkordb.graphs import GraphDocument, Node, Relationship

    graph = FalkorDBGraph("knowledge", HOST, port)
    ann, rome = Node(id="Ann", type="Person", properties={"age": 30}), Node(id="Rome", type="City")
    lives = Relationship(source=ann, target=rome, type="LIVES_IN")
    document = GraphDocument(nodes=[ann, rome], relationships=[lives], source=Document("Ann lives in Rome."))
    graph.add_graph_documents([document, document], include_source=True)
    graph.refresh_schema()
    assert {"start": "Person", "type": "LIVES_IN", "end": "City"} in graph.get_structured_schema["relationships"]
    assert graph.query("MATCH (:Document)-->(p:Person)-->(c) RETURN p.age, c.id") == [[30, "Rome"]]

    class Counting(Embeddings):
        def embed_documents(self, texts):
            return list(map(embed, texts))

        def embed_query(self, text):
            return embed(text)

    texts, metadata = ["a cat sleeps", "a dog barks", "a fish swims"], [{"legs": 4}, {"legs": 4}, {"legs": 0}]
    for kind in (SearchType.VECTOR, SearchType.HYBRID):
        store = FalkorDBVector.from_texts(
            texts, Counting(), metadata, ids=list("cdf"), host=HOST, port=port, database=kind.name, search_type=kind
        )
        assert store.similarity_search("dog", k=1)[0].page_content == "a dog barks"
        store.delete(["d"])
        assert {found.page_content for found in store.similarity_search("dog", k=3)} == {texts[0], texts[2]}

    history = FalkorDBChatMessageHistory("chat", host=HOST, port=port)
    history.add_user_message("hello")
    history.add_ai_message("hi")
    assert [message.content for message in history.messages] == ["hello", "hi"]
    history.clear()
    assert history.messages == []


def use_llama_index(port):
    from llama_index.core.graph_stores.types import ChunkNode, EntityNode, Relation
    from llama_index.core.vector_stores.types import MetadataFilter, MetadataFilters, VectorStoreQuery
    from llama_index.graph_stores.falkordb import FalkorDBGraphStore, FalkorDBPropertyGraphStore

    url = f"redis://{HOST}:{port}"
    store = FalkorDBPropertyGraphStore(url, database="animals")
    cat, dog, fish = (
        EntityNode(name=name, label="Animal", embedding=embed(name), properties={"legs": legs})
        for name, legs in (("cat", 4), ("dog", 4), ("fish", 0))
    )
    store.upsert_nodes([cat, dog, fish, ChunkNode(text="The dog chases the cat.", id_="chunk")])
    store.upsert_relations(
        [Relation(label="CHASES", source_id=one.id, target_id=other.id) for one, other in ((dog, cat), (cat, fish))]
    )
    assert [node.name for node in store.get(properties={"legs": 0})] == ["fish"]
    assert len(store.get_triplets(entity_names=["cat"])) == 2
    assert {(one.name, other.name) for one, _, other in store.get_rel_map([dog], depth=2)} == {
        ("dog", "cat"),
        ("cat", "fish"),
    }
    near = VectorStoreQuery(query_embedding=embed("dog"), similarity_top_k=1)
    assert [node.name for node in store.vector_query(near)[0]] == ["dog"]
    near.filters = MetadataFilters(filters=[MetadataFilter(key="legs", value=0)])
    assert [node.name for node in store.vector_query(near)[0]] == ["fish"]
    assert "CHASES" in store.get_schema_str(refresh=True)
    store.delete(entity_names=["cat"])
    assert store.get_triplets(entity_names=["dog"]) == []

    triplets = FalkorDBGraphStore(url, database="triplets")
    triplets.upsert_triplet("dog", "chases", "cat")
    assert triplets.get("dog") == [["CHASES", "cat"]]
    assert triplets.get_rel_map(["dog"]) == {"dog": [["CHASES", "cat"]]}


def use_graphiti(port):
    from graphiti_core import Graphiti
    from graphiti_core.cross_encoder.client import CrossEncoderClient
    from graphiti_core.driver.falkordb_driver import FalkorDriver
    from graphiti_core.edges import EntityEdge, EpisodicEdge
    from graphiti_core.embedder.client import EmbedderClient
    from graphiti_core.llm_client import LLMRuntime, LLMTransport
    from graphiti_core.llm_client.client import LLMClient
    from graphiti_core.nodes import EntityNode, EpisodeType, EpisodicNode
    from graphiti_core.search.search_config import SearchScope
    from graphiti_core.utils.bulk_utils import add_nodes_and_edges_bulk

    class Counting(EmbedderClient):
        async def create(self, input_data):
            return embed(str(input_data))

        async def create_batch(self, input_data_list):
            return [*map(embed, input_data_list)]

    class NoModel(LLMClient):
        async def _generate_response(self, *arguments, **options):
            raise AssertionError("saving and searching need no language model")

    class InOrder(CrossEncoderClient):
        async def rank(self, query, passages):
            return [(passage, 1.0) for passage in passages]

    async def remember():
        driver = FalkorDriver(HOST, port, database="pets")
        runtime = LLMRuntime(LLMTransport(NoModel(None)).model("none"))
        graphiti = Graphiti(graph_driver=driver, llm_runtime=runtime, embedder=Counting(), cross_encoder=InOrder())
        await graphiti.build_indices_and_constraints()
        common = {"group_id": "pets", "created_at": datetime.now(UTC)}
        ann, cat, dog = (EntityNode(name=name, labels=["Being"], **common) for name in ("Ann", "cat", "dog"))
        story = {"source": EpisodeType.text, "source_description": "diary", "valid_at": common["created_at"]}
        episode = EpisodicNode(name="day", content="Ann feeds a cat and walks a dog", **story, **common)
        mention = EpisodicEdge(source_node_uuid=episode.uuid, target_node_uuid=ann.uuid, **common)
        facts = [
            EntityEdge(source_node_uuid=ann.uuid, target_node_uuid=pet.uuid, name="HAS", fact=fact, **common)
            for pet, fact in ((cat, "Ann feeds a cat"), (dog, "Ann walks a dog"))
        ]
        await add_nodes_and_edges_bulk(driver, [episode], [mention], [ann, cat, dog], facts, Counting())
        await graphiti.edges.save(facts[0])

        async def found(text, **options):
            return [edge.fact for edge in (await graphiti.search(text, group_ids=["pets"], **options)).edges]

        near_ann = await found("walks dog", reranker="node_distance", center_node_uuid=ann.uuid)
        assert await found("dog") == near_ann == ["Ann walks a dog"]
        results = await graphiti.search("cat", scope=[*SearchScope], reranker="cross_encoder", group_ids=["pets"])
        assert "cat" in [node.name for node in results.nodes] and [one.name for one in results.episodes] == ["day"]
        assert len(await graphiti.edges.entity.get_by_node_uuid(ann.uuid, "pets")) == 2
        assert len(await graphiti.retrieve_episodes(datetime.now(UTC), group_ids=["pets"])) == 1
        await graphiti.nodes.delete(dog)
        assert await found("dog") == []
        await graphiti.close()

    asyncio.run(remember())


if __name__ == "__main__":
    for one_port in sys.argv[2:]:
        globals()[f"use_{sys.argv[1]}"](int(one_port))
