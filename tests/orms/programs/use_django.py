"""Django creates, migrates and queries a schema, in the current directory. The PG… variables name the server."""

import datetime as dt
import importlib
import os
import sys
from decimal import Decimal
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.db import models as m
from django.db.models import F, Q
from django.db.models import functions as f
from steps import error_of, step

MODELS = """from django.db import models as m
class Author(m.Model):
    name = m.CharField(max_length=20, unique=True, db_comment="in full")
    age = m.PositiveIntegerField(default=30)
    data = m.JSONField(null=True)
class Shelf(m.Model):
    code = m.CharField(max_length=8, db_index=True)
class Book(m.Model):
    title = m.CharField(max_length=40)
    price = m.DecimalField(max_digits=8, decimal_places=2)
    rating = m.FloatField(db_default=2.5)
    made = m.DateTimeField()
    author = m.ForeignKey(Author, m.CASCADE)
    shelves = m.ManyToManyField(Shelf)
    class Meta:
        unique_together = [("title", "author")]
        indexes = [m.Index(fields=["made"], name="by_time")]
"""
MIGRATION = """from django.db import migrations as g, models as m
class Migration(g.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [
        g.AddField("book", "pages", m.IntegerField(default=100)),
        g.AlterField("book", "price", m.DecimalField(max_digits=10, decimal_places=1)),
        g.AlterField("shelf", "code", m.IntegerField(db_index=True)),
        g.AlterField("author", "id", m.BigAutoField(primary_key=True)),
        g.AlterUniqueTogether("book", set()),
        g.RenameField("book", "title", "heading"),
        g.RenameIndex("book", new_name="by_moment", old_name="by_time"),
        g.RemoveField("author", "data"),
        g.RenameModel("Shelf", "Rack"),
        g.RunSQL("SELECT 1 / {}", ""),
    ]
"""
MAY = dt.datetime(2024, 5, 1, 9, tzinfo=dt.UTC)


def manage(*arguments: str) -> None:
    importlib.invalidate_caches()
    call_command(*arguments, verbosity=0)


def migrate(divisor: int) -> None:
    sys.modules.pop("shop.migrations.0002_change", None)
    Path("shop/migrations/0002_change.py").write_text(MIGRATION.format(divisor))
    manage("migrate")


def show_tables(when: str) -> None:
    def described(table: str) -> object:
        with connection.cursor() as cursor:
            columns = connection.introspection.get_table_description(cursor, table)
            constraints = sorted(connection.introspection.get_constraints(cursor, table).items())
            cursor.execute(f"SELECT * FROM {table} ORDER BY id")
            return (
                [(one.name, one.null_ok, one.default, one.comment) for one in columns],
                constraints,
                cursor.fetchall(),
            )

    for table in connection.introspection.table_names():
        if table.startswith("shop"):
            step(f"{table} {when}", lambda table=table: described(table))


def queries() -> None:
    from shop.models import Author, Book, Shelf

    authors, books = Author.objects.order_by("name"), Book.objects.order_by("title")
    data = {"pet": {"kind": "cat", "legs": 4}, "tags": ["a", "b"], "none": None}
    step("create", lambda: authors.create(name="Ann", data=data))
    step("bulk create", lambda: authors.bulk_create([Author(name="Bob", data={}), Author(name="Cy", age=51, data=[1])]))
    for title, price, author in (("One", "10.25", 1), ("Two", "5.55", 1), ("Three", "7", 2)):
        books.create(title=title, price=Decimal(price), author_id=author, made=MAY)
    step("many to many", lambda: books[0].shelves.set([Shelf.objects.create(code=code) for code in ("7", "08")]))
    for condition in (
        Q(name__iexact="ann") | ~Q(age__range=(1, 40)),
        Q(name__icontains="B") ^ Q(name__iregex="^c"),
        Q(book__made__year=2024, book__made__week_day=4, book__made__date=MAY.date()),
        Q(book__made__lt=f.Now() - dt.timedelta(days=3)),
        Q(age__gt=F("book__price") * 3),
        ~Q(book__shelves__code__startswith="0"),
        Q(data__pet__kind="cat"),
        Q(data__pet__legs__gt=3),
        Q(data__pet__kind__icontains="CA"),
        Q(data__tags__1__in=["b", "c"]),
        Q(data__none=None),
        Q(data__pet__isnull=True),
        Q(data__contains={"tags": ["b"]}),
        Q(data__contained_by=[1, 2]),
        Q(data__has_key="pet", data__has_keys=["pet", "tags"], data__has_any_keys=["x", "none"]),
    ):
        step(str(condition).replace(": ", " "), lambda condition=condition: [*authors.filter(condition).distinct()])
    own = books.filter(author=m.OuterRef("pk"))
    for name, value in {
        "count": m.Count("book", filter=Q(book__price__gt=6)),
        "sum": m.Sum("book__rating", default=0),
        "subquery": m.Subquery(own.values("title")[:1]),
        "exists": m.Exists(own),
        "case": m.Case(m.When(age__gt=40, then=m.Value("old")), default=f.Lower("name")),
        "text": f.Concat(f.Left("name", 2), m.Value("-"), f.Cast(f.Length("name"), m.CharField())),
        "window": m.Window(f.Rank(), order_by="-age"),
        "month": m.Max(f.TruncMonth("book__made")),
        "json member": F("data__pet"),
        "json object": f.JSONObject(name="name", twice=F("age") * 2),
    }.items():
        step(name, lambda value=value: [one.found for one in authors.annotate(found=value)])
    step("aggregate", lambda: books.aggregate(m.Max("price"), mean=f.Round(m.Avg("price"), 2)))
    step("order by json", lambda: [*authors.order_by("data__pet__legs", "-data")])
    step(
        "related",
        lambda: [(b.author, len(b.shelves.all())) for b in books.select_related().prefetch_related("shelves")],
    )
    step("union", lambda: [*authors.values_list("name").union(books.values_list("title")).order_by("name")])
    step("distinct on", lambda: [*books.order_by("author", "price").distinct("author")])
    step("dates", lambda: [*books.datetimes("made", "day")])
    step("iterator", lambda: [*books.iterator(2)])
    step("update", lambda: books.filter(author__name="Ann").update(price=F("price") * Decimal("1.1")))
    step("bulk update", lambda: authors.bulk_update([Author(id=2, age=7, data={"a": 1})], ["age", "data"]))
    step("update or create", lambda: authors.update_or_create(name="Cy", defaults={"age": 52}))
    step("lock", transaction.atomic(lambda: [*books.select_for_update(skip_locked=True)]))
    step("duplicate", lambda: error_of(lambda: authors.create(name="Ann")))
    step("dumpdata", lambda: manage("dumpdata", "shop", "-o", "shop.json"))
    step("delete", lambda: authors.get(name="Ann").delete())
    step("flush", lambda: manage("flush", "--no-input"))
    step("loaddata", lambda: manage("loaddata", "shop.json"))
    step("next id", lambda: authors.get_or_create(name="Dee"))


def batches() -> None:
    from shop.models import Author

    many = Author.objects.bulk_create([Author(name=f"n{n}", data={"text": "x" * 1_100}) for n in range(1_000)])
    for number, one in enumerate(many):
        one.age, one.data = number % 90 + 1, [number]
    ids = [one.id for one in many]
    step("update 1,000", lambda: Author.objects.bulk_update(many, ["age", "data"]))
    step("read 1,000", lambda: [*Author.objects.filter(id__in=ids).order_by("id").values_list("id", "age", "data")])
    step("delete 1,000", lambda: Author.objects.filter(id__in=ids).delete())


def main() -> None:
    Path("shop").mkdir()
    Path("shop/models.py").write_text(MODELS)
    sys.path.append(os.getcwd())
    sys.dont_write_bytecode = True
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
        INSTALLED_APPS=["django.contrib.contenttypes", "shop"],
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    )
    django.setup()
    manage("makemigrations", "shop")
    step("create the schema", lambda: manage("migrate"))
    connection.close()
    step("second start", lambda: manage("migrate"))
    queries()
    batches()
    step("failed migration", lambda: error_of(lambda: migrate(0)))
    show_tables("after the failure")
    step("migrate", lambda: migrate(1))
    show_tables("after the migration")
    step("migrate back", lambda: manage("migrate", "shop", "zero"))


main()
