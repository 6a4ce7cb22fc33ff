"""Alembic generates and runs migrations in the current directory, and SQLAlchemy queries their tables. The PG…
variables name the server."""

from argparse import Namespace
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path

import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext
from sqlalchemy import func, orm
from sqlalchemy.dialects import postgresql as pg
from steps import error_of, step

ENVIRONMENT = """from alembic import context
with context.config.attributes["engine"].connect() as connection:
    context.configure(connection=connection, target_metadata=context.config.attributes["metadata"])
    with context.begin_transaction():
        context.run_migrations()
"""
MIGRATION = """import sqlalchemy as sa
from alembic import context, op
revision, down_revision = "second", "first"
def upgrade():
    op.add_column("account", sa.Column("active", sa.Boolean, nullable=False, server_default=sa.true()))
    op.execute("UPDATE account SET active = false WHERE name = 'Bob'")
    op.alter_column("address", "zip", type_=sa.Integer, postgresql_using="zip::integer + 1")
    op.execute("ALTER TYPE plan ADD VALUE 'trial' BEFORE 'free'")
    op.execute(sa.schema.CreateSequence(sa.Sequence("tickets", start=100, increment=10)))
    op.add_column("address", sa.Column("ticket", sa.Integer, server_default=sa.text("nextval('tickets')")))
    op.create_unique_constraint("one_zip", "address", ["zip"])
    op.rename_table("address", "place")
    op.execute(f"SELECT 1 / {context.config.attributes['divisor']}")
def downgrade():
    op.rename_table("place", "address")
"""


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id = orm.mapped_column(sa.Integer, primary_key=True)
    name = orm.mapped_column(sa.String(30), unique=True, comment="in full")
    plan = orm.mapped_column(sa.Enum("free", "basic", name="plan"), server_default="free")
    balance = orm.mapped_column(sa.Numeric)
    data = orm.mapped_column(pg.JSONB)
    made = orm.mapped_column(sa.DateTime(timezone=True), server_default=func.now())
    addresses = orm.relationship("Address", cascade="all, delete", passive_deletes=True)


class Address(Base):
    __tablename__ = "address"
    id = orm.mapped_column(sa.BigInteger, sa.Identity(start=10), primary_key=True)
    account_id = orm.mapped_column(sa.ForeignKey("account.id", ondelete="CASCADE"))
    zip = orm.mapped_column(sa.String, index=True)


engine = sa.create_engine("postgresql+psycopg://", poolclass=sa.NullPool)


def rows(statement: sa.Executable) -> object:
    with engine.begin() as connection:
        return connection.execute(statement).all()


def differences() -> object:
    with engine.connect() as connection:
        context = MigrationContext.configure(connection, opts={"compare_server_default": True})
        return compare_metadata(context, Base.metadata)


def add() -> object:
    with orm.Session(engine) as session, session.begin():
        ann = Account(
            name="Ann", plan="basic", data={"pet": {"legs": 4}}, addresses=[Address(zip="01"), Address(zip="2")]
        )
        session.add_all([ann, Account(name="Bob", addresses=[Address(zip="3")]), Account(name="Cy")])
        loaded = session.scalars(sa.select(Account).options(orm.selectinload(Account.addresses)).order_by(Account.id))
        return [(one.id, one.plan, sorted(address.id for address in one.addresses)) for one in loaded]


def add_many() -> object:
    with orm.Session(engine) as session:  # it rolls back
        many = (Account(name=f"n{n}", balance=n, data=[n], addresses=[Address(zip=f"z{n}")]) for n in range(1_000))
        session.add_all(many)
        session.flush()
        session.expunge_all()
        loaded = session.scalars(sa.select(Account).options(orm.selectinload(Account.addresses)).order_by(Account.id))
        return [(one.id, one.name, one.data, [address.zip for address in one.addresses]) for one in loaded]


def queries() -> None:
    step("add", add)
    names = sa.select(Account.name).order_by(Account.plan, Account.name)
    zips = func.json_agg(pg.aggregate_order_by(func.json_build_object("zip", Address.zip), Address.id))
    counts = sa.select(Address.account_id, func.count().label("n")).group_by(Address.account_id).cte()
    upsert = pg.insert(Account).values(name="Cy").on_conflict_do_update(index_elements=["name"], set_={"plan": "basic"})
    for name, statement in {
        "exists": names.where(Account.addresses.any(Address.zip.in_(["2", "3"]))),
        "group": names.add_columns(zips).join(Address).group_by(Account.id),
        "cte": names.add_columns(counts.c.n).outerjoin(counts),
        "json path": names.where(Account.data["pet", "legs"].as_integer() == 4),
        "json member": names.where(Account.data["pet"]["legs"].astext == "4", Account.data.has_key("pet")),
        "json update": sa.update(Account)
        .filter_by(id=1)
        .values(data=Account.data.concat({"a": 1}))
        .returning(Account.data),
        "upsert": upsert.returning(Account.id, Account.plan),
        "delete": sa.delete(Account).filter_by(name="Ann").returning(Account.id),
    }.items():
        step(name, lambda statement=statement: rows(statement))


def main() -> None:
    config = Config("alembic.ini", attributes={"engine": engine, "metadata": Base.metadata, "divisor": 0})
    config.cmd_opts = Namespace(quiet=True)
    with redirect_stdout(StringIO()):
        command.init(config, "migrations")
    config.set_main_option("script_location", "migrations")
    Path("migrations/env.py").write_text(ENVIRONMENT)
    step("generate", lambda: command.revision(config, autogenerate=True, rev_id="first").revision)
    step("create", lambda: command.upgrade(config, "head"))
    step("second start", lambda: (command.upgrade(config, "head"), differences()))
    queries()
    step("add 1,000", add_many)
    Path("migrations/versions/second.py").write_text(MIGRATION)
    step("failed migration", lambda: error_of(lambda: command.upgrade(config, "head")))
    step("after the failure", lambda: (differences(), rows(sa.select(Address)), sa.inspect(engine).get_enums()))
    config.attributes["divisor"] = 1
    step("migrate", lambda: command.upgrade(config, "head"))
    step(
        "migrated rows", lambda: rows(sa.text("SELECT place.*, active FROM place JOIN account a ON a.id = account_id"))
    )
    for part in ("columns", "indexes", "foreign_keys", "pk_constraint", "table_options"):
        step(part, lambda part=part: getattr(sa.inspect(engine), f"get_{part}")("place"))
    step("enums", lambda: sa.inspect(engine).get_enums())
    step("migrate back", lambda: command.downgrade(config, "base"))


main()
