"""Programs that were written for PostgreSQL: use.py PORT NAME. They pass on a real server too."""

import datetime
import os
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects.postgresql import JSONB

PORT, USER = int(sys.argv[1]), os.environ.get("PGUSER", "default")
URL = f"postgresql+psycopg://{USER}@127.0.0.1:{PORT}/postgres"


def data_frames() -> None:
    import pandas as pd

    engine = sa.create_engine(URL)
    when = pd.to_datetime(["2026-03-01 10:00", None, "2026-03-03 00:00"])
    frame = pd.DataFrame({"key": ["a", None, "é'"], "Unit Price": [1.5, None, 3.0], "at": when, "ok": [True] * 3})
    frame.to_sql("frames", engine)
    read = pd.read_sql_table("frames", engine, index_col="index").sort_index().rename_axis(None)
    pd.testing.assert_frame_equal(read, frame, check_dtype=False, check_index_type=False)
    pd.DataFrame({"n": range(1_200)}).to_sql("frames", engine, if_exists="replace", index=False)
    pd.DataFrame({"n": [None, 7]}, dtype="Int64").to_sql("frames", engine, if_exists="append", index=False)
    totals = pd.read_sql("SELECT count(*), sum(n) FROM frames", engine)
    assert totals.values.tolist() == [[1_202, sum(range(1_200)) + 7]], totals


class Base(orm.DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    email: orm.Mapped[str] = orm.mapped_column(sa.String(40), unique=True)
    token: orm.Mapped[uuid.UUID] = orm.mapped_column(default=uuid.uuid4)
    settings: orm.Mapped[dict | None] = orm.mapped_column(JSONB)
    photo: orm.Mapped[bytes | None]
    joined: orm.Mapped[datetime.datetime] = orm.mapped_column(server_default=sa.func.now())
    books: orm.Mapped[list[Book]] = orm.relationship(back_populates="author", cascade="all, delete-orphan")


class Book(Base):
    __tablename__ = "books"
    __table_args__ = (sa.CheckConstraint("pages > 0", "has_pages"),)
    id: orm.Mapped[int] = orm.mapped_column(sa.Identity(), primary_key=True)
    title: orm.Mapped[str] = orm.mapped_column(index=True)
    pages: orm.Mapped[int] = orm.mapped_column(default=1)
    author_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("authors.id"))
    author: orm.Mapped[Author] = orm.relationship(back_populates="books")


def is_refused(session: orm.Session, row: Base) -> bool:
    session.add(row)
    try:
        session.commit()
    except sa.exc.IntegrityError:
        session.rollback()
        return True
    return False


def models() -> None:
    engine, token = sa.create_engine(URL), uuid.uuid4()
    for _ in range(2):
        Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        ann = Author(email="ann@x", token=token, settings={"b": [1], "a": "é"}, photo=b"\0\xff\\")
        ann.books = [Book(title="One"), Book(title="Two", pages=20)]
        session.add_all([ann, Author(email="bob@x")])
        session.commit()
        assert (ann.token, ann.settings, ann.photo) == (token, {"a": "é", "b": [1]}, b"\0\xff\\")
        assert ann.joined.year >= 2026
        assert [book.title for book in sorted(ann.books, key=lambda book: book.id)] == ["One", "Two"]
        assert session.scalars(sa.select(Author).filter_by(token=token)).one() is ann
        assert session.scalars(sa.select(Author).where(Author.settings["a"].astext == "é")).one() is ann
        assert is_refused(session, Author(email="ann@x"))
        assert is_refused(session, Book(title="Lost", author_id=999))
        assert is_refused(session, Book(title="Empty", pages=0, author_id=ann.id))
        ann.email = "changed@x"
        session.flush()
        assert session.scalar(sa.select(sa.func.count()).where(Author.email == "changed@x")) == 1
        session.rollback()
        assert ann.email == "ann@x"
        session.execute(sa.update(Book).values(pages=Book.pages + 1))
        ann.photo = b"new"
        session.commit()
        pages = sa.select(Author.photo, sa.func.sum(Book.pages)).join(Book).group_by(Author.photo)
        assert session.execute(pages).all() == [(b"new", 23)]
        session.delete(ann)
        session.commit()
        assert session.scalars(sa.select(Book)).all() == []
    check_reflection(sa.inspect(engine))
    Base.metadata.drop_all(engine)
    assert not sa.inspect(engine).has_table("books")


def check_reflection(seen: sa.Inspector) -> None:
    columns = {one["name"]: one for one in seen.get_columns("authors")}
    types = [str(one["type"]) for one in columns.values()]
    assert types == ["INTEGER", "VARCHAR(40)", "UUID", "JSONB", "BYTEA", "TIMESTAMP"], types
    assert columns["id"]["autoincrement"] and not columns["email"]["nullable"] and columns["photo"]["nullable"]
    assert seen.get_columns("books")[0]["identity"]["always"] is False
    assert seen.get_pk_constraint("authors")["constrained_columns"] == ["id"]
    assert [one["column_names"] for one in seen.get_unique_constraints("authors")] == [["email"]]
    assert [(one["name"], one["column_names"]) for one in seen.get_indexes("books")] == [("ix_books_title", ["title"])]
    assert [one["sqltext"] for one in seen.get_check_constraints("books")] == ["pages > 0"]
    (key,) = seen.get_foreign_keys("books")
    assert (key["constrained_columns"], key["referred_table"], key["referred_columns"]) == (
        ["author_id"], "authors", ["id"]
    )  # fmt: skip


POLLS = """
from django.contrib import admin
from django.db import models

class Question(models.Model):
    question_text = models.CharField(max_length=200)
    pub_date = models.DateTimeField()

class Choice(models.Model):
    question = models.ForeignKey(Question, on_delete=models.CASCADE)
    choice_text = models.CharField(max_length=200)
    votes = models.IntegerField(default=0)

admin.site.register(Question)
"""
VISIT = """
import django
django.setup()
from django.core.management import call_command
call_command("makemigrations", "polls")
call_command("migrate")

from django.contrib.auth.models import User
from django.db.models import F
from django.test import Client
from django.utils import timezone
from polls.models import Choice, Question

question = Question.objects.create(question_text="What is new?", pub_date=timezone.now())
for text in ("Not much", "The sky"):
    question.choice_set.create(choice_text=text)
assert Question.objects.get(question_text__startswith="What", pub_date__year=timezone.now().year) == question
choice = question.choice_set.get(choice_text__icontains="SKY")
choice.votes = F("votes") + 1
choice.save()
assert [one.votes for one in Choice.objects.filter(question__pk=question.pk).order_by("id")] == [0, 1]

User.objects.create_superuser("admin", "a@example.com", "secret")
browser = Client(headers={"host": "localhost"})
assert browser.post("/admin/login/", {"username": "admin", "password": "secret"}).status_code == 302
form = {"question_text": "Added", "pub_date_0": "2026-03-01", "pub_date_1": "10:00"}
assert browser.post("/admin/polls/question/add/", form).status_code == 302
for page in ("", "polls/question/", f"polls/question/{question.pk}/change/", "auth/user/?q=adm", "auth/user/1/change/"):
    assert browser.get(f"/admin/{page}").status_code == 200, page
assert browser.post(f"/admin/polls/question/{question.pk}/delete/", {"post": "yes"}).status_code == 302
assert (Question.objects.count(), Choice.objects.count()) == (1, 0)
"""
TESTS = """
from django.test import TestCase, TransactionTestCase
from django.utils import timezone
from polls.models import Question

class RolledBack(TestCase):
    def test_it_begins_empty(self):
        Question.objects.create(question_text="Why?", pub_date=timezone.now())
        self.assertEqual(Question.objects.count(), 1)

    test_again = test_it_begins_empty

class Flushed(TransactionTestCase):
    test_first = test_again = RolledBack.test_it_begins_empty
"""
IS_UNTOUCHED = "from polls.models import Question; assert Question.objects.count() == 1"


def django_site() -> None:
    """A new project with Django's own applications, the models of its tutorial, the admin site and the test runner."""
    from django.core.management import call_command

    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "HOST": "127.0.0.1"}
    with tempfile.TemporaryDirectory() as home:
        call_command("startproject", "mysite", home)
        with Path(home, "mysite/settings.py").open("a") as settings:
            print(f"DATABASES = {{'default': {database | {'PORT': PORT, 'USER': USER}}}}", file=settings)
            print("INSTALLED_APPS += ['polls']", file=settings)
            print("PASSWORD_HASHERS = ['django.contrib.auth.hashers.MD5PasswordHasher']  # quick", file=settings)
        Path(home, "polls").mkdir()
        Path(home, "polls/__init__.py").touch()
        Path(home, "polls/models.py").write_text(POLLS)
        environment = os.environ | {"DJANGO_SETTINGS_MODULE": "mysite.settings"}
        subprocess.run([sys.executable, "-c", VISIT], cwd=home, env=environment, check=True)
        Path(home, "polls/tests.py").write_text(TESTS)
        for command in (["test", "--noinput"], ["shell", "--command", IS_UNTOUCHED]):
            subprocess.run([sys.executable, "manage.py", *command], cwd=home, check=True)


{"pandas": data_frames, "sqlalchemy": models, "django": django_site}[sys.argv[2]]()
