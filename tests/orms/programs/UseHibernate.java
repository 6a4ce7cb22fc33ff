// Hibernate creates, validates and queries a schema, and JDBC describes it. It prints one line for each step.
// The PG… variables name the server.

import jakarta.persistence.*;
import java.io.StringWriter;
import java.math.BigDecimal;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Instant;
import java.time.LocalDate;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.function.Function;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.cfg.Configuration;
import org.hibernate.exception.ConstraintViolationException;

public class UseHibernate {
    public enum Rank { JUNIOR, SENIOR }

    @Entity(name = "Firm")
    public static class Firm {
        @Id @GeneratedValue(strategy = GenerationType.IDENTITY) Long id;
        @Column(length = 40, unique = true, nullable = false) String name;
    }

    @Entity(name = "Skill")
    public static class Skill {
        @Id UUID id;
        String name;
    }

    @Entity(name = "Worker")
    @Table(indexes = @Index(name = "by_birth", columnList = "born"))
    public static class Worker {
        @Id @GeneratedValue Long id;
        @Version int version;
        String name;
        @Enumerated(EnumType.STRING) Rank rank;
        @Column(precision = 10, scale = 2) BigDecimal wage;
        LocalDate born;
        Instant seen;
        boolean active;
        byte[] photo;
        String[] tags;
        @ManyToOne(fetch = FetchType.LAZY) Firm firm;
        @ManyToMany Set<Skill> skills = new HashSet<>();
    }

    static SessionFactory factory;

    static void step(String name, Callable<Object> run) {
        try {
            System.out.println(name + ": " + Arrays.deepToString(new Object[] {run.call()}).replace('\n', ' '));
        } catch (Exception error) {
            System.out.println(name + ": FAILED " + (error + " " + error.getCause()).replace('\n', ' '));
        }
    }

    static void transaction(String name, Function<Session, Object> run) {
        step(name, () -> factory.fromTransaction(run));
    }

    static void query(String name, String text) {
        transaction(name, session -> session.createSelectionQuery(text, Object[].class).list().toArray());
    }

    /** No dialect is named, so Hibernate asks the server. Returns the statements with which it changes the schema. */
    static String start(String action) {
        var script = new StringWriter();
        var settings = new Configuration().addAnnotatedClasses(Firm.class, Skill.class, Worker.class)
            .setJdbcUrl("jdbc:postgresql://%s:%s/%s".formatted(
                System.getenv("PGHOST"), System.getenv("PGPORT"), System.getenv("PGDATABASE")))
            .setCredentials(System.getenv("PGUSER"), "")
            .setProperty("hibernate.jdbc.batch_size", 20)
            .setProperty("hibernate.hbm2ddl.halt_on_error", true)
            .setProperty("jakarta.persistence.schema-generation.database.action", action);
        if (action.equals("update")) {
            settings.setProperty("jakarta.persistence.schema-generation.scripts.action", action);
            settings.getProperties().put("jakarta.persistence.schema-generation.scripts.create-target", script);
        }
        if (factory != null) factory.close();
        factory = settings.buildSessionFactory();
        return script.toString();
    }

    interface Question { ResultSet ask(DatabaseMetaData catalog) throws SQLException; }

    /** Prints all columns of the answer, except those that name the database or count its pages and rows. */
    static void describe(String name, Question question) {
        transaction(name, session -> session.doReturningWork(connection -> {
            var rows = new ArrayList<String>();
            try (var answer = question.ask(connection.getMetaData())) {
                while (answer.next()) {
                    var row = new ArrayList<String>();
                    for (int place = 1; place <= answer.getMetaData().getColumnCount(); place++) {
                        if (!answer.getMetaData().getColumnLabel(place).matches("(?i)pages|cardinality"))
                            row.add(answer.getString(place));
                    }
                    rows.add(row.toString());
                }
            }
            Collections.sort(rows);
            return rows;
        }));
    }

    static Object fill(Session session) {
        var firm = new Firm();
        firm.name = "Mill";
        session.persist(firm);
        var skill = new Skill();
        skill.id = new UUID(1, 2);
        skill.name = "Java";
        session.persist(skill);
        var ids = new ArrayList<Long>();
        for (int number = 0; number < 60; number++) {
            var worker = new Worker();
            worker.name = "worker " + number;
            worker.rank = Rank.values()[number % 2];
            worker.wage = BigDecimal.valueOf(1001 * number, 2);
            worker.born = LocalDate.of(1960 + number % 30, 5, 1);
            worker.seen = Instant.parse("2026-03-01T10:00:00.25Z").plusSeconds(3600L * number);
            worker.active = number % 3 == 0;
            worker.photo = new byte[] {0, (byte) number};
            worker.tags = new String[] {"a b", "" + number};
            worker.firm = number < 40 ? firm : null;
            if (number < 3) worker.skills.add(skill);
            session.persist(worker);
            ids.add(worker.id);
        }
        return ids;
    }

    static void queries() {
        transaction("persist in batches", UseHibernate::fill);
        transaction("find", session -> {
            var one = session.find(Worker.class, 2L);
            return new Object[] {one.name, one.rank, one.wage, one.born, one.seen, one.photo, one.tags, one.skills.size()};
        });
        query("join", "select w.name, f.name from Worker w left join w.firm f where w.id in (1, 60) order by w.id");
        query("group", "select rank, count(*), sum(wage), max(born) from Worker group by rank order by rank");
        query("functions", "select upper(name), length(name), year(born), wage * 2, locate('1', name), "
            + "extract(day from born + 1 day), coalesce(firm.id, 0) from Worker where name like 'worker 1_' order by id");
        query("subquery", "select name, size(skills) from Worker where wage < (select avg(wage) / 9 from Worker) order by id");
        query("page", "select id, active from Worker order by born desc, id limit 3 offset 2");
        transaction("parameters", session -> session.createSelectionQuery(
                "select id from Worker where seen > :seen and rank = :rank and id in :ids order by id", Long.class)
            .setParameter("seen", Instant.parse("2026-03-01T12:00:00Z")).setParameter("rank", Rank.SENIOR)
            .setParameterList("ids", List.of(2L, 4L, 5L, 6L)).list());
        transaction("find several", session -> session.findMultiple(Worker.class, List.of(3L, 1L)).get(0).name);
        transaction("lock and change", session -> {
            var one = session.find(Worker.class, 1L, LockModeType.PESSIMISTIC_WRITE);
            one.name = "Ann";
            one.skills.clear();
            session.flush();
            return one.version;
        });
        step("stale version", () -> {
            var stale = factory.fromTransaction(session -> session.find(Worker.class, 2L));
            factory.inTransaction(session -> session.find(Worker.class, 2L).name = "Bob");
            try {
                return factory.fromTransaction(session -> session.merge(stale)).name;
            } catch (OptimisticLockException error) {
                return "refused";
            }
        });
        step("duplicate", () -> {
            try {
                return factory.fromTransaction(UseHibernate::fill);
            } catch (ConstraintViolationException error) {
                return error.getKind() + " " + error.getConstraintName();
            }
        });
        transaction("bulk update", session ->
            session.createMutationQuery("update Worker set wage = wage + 1 where active").executeUpdate());
        transaction("bulk delete", session ->
            session.createMutationQuery("delete Worker where rank = SENIOR").executeUpdate());
        query("remaining", "select count(*), sum(wage) from Worker");
    }

    public static void main(String[] arguments) {
        Thread.currentThread().setContextClassLoader(UseHibernate.class.getClassLoader()); // it runs from its source
        step("create", () -> start("update"));
        step("second start", () -> start("update"));
        step("validate", () -> start("validate"));
        queries();
        describe("tables", catalog -> catalog.getTables(null, "public", "%", null));
        describe("columns", catalog -> catalog.getColumns(null, "public", "worker", "%"));
        describe("identity", catalog -> catalog.getColumns(null, "public", "firm", "%"));
        describe("primary keys", catalog -> catalog.getPrimaryKeys(null, "public", "worker_skill"));
        describe("imported keys", catalog -> catalog.getImportedKeys(null, "public", "worker_skill"));
        describe("exported keys", catalog -> catalog.getExportedKeys(null, "public", "firm"));
        describe("indexes", catalog -> catalog.getIndexInfo(null, "public", "worker", false, false));
        describe("row identifier", catalog -> catalog.getBestRowIdentifier(null, "public", "worker", 0, false));
        step("drop", () -> start("drop"));
        describe("tables after the drop", catalog -> catalog.getTables(null, "public", "%", null));
        factory.close();
    }
}
