package apps;

import static apps.Checks.expect;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.hibernate.SessionFactory;
import org.hibernate.annotations.Cache;
import org.hibernate.annotations.CacheConcurrencyStrategy;
import org.hibernate.cfg.Configuration;
import org.redisson.config.Config;

/** Two instances of Hibernate share a database, and through Redisson's JCache provider a second-level cache. */
final class SecondLevelCache {
    @Entity(name = "Book")
    @Cache(usage = CacheConcurrencyStrategy.READ_WRITE, region = "books")
    public static class Book {
        @Id
        int id;
        String title;

        Book() {}

        Book(int id, String title) {
            this.id = id;
            this.title = title;
        }
    }

    private SecondLevelCache() {}

    static void entities(Config first, Config second) throws IOException {
        try (var writer = open("entities", first); var reader = open("entities", second)) {
            writer.inTransaction(session -> session.persist(new Book(1, "Emma")));
            expect(title(reader), "Emma");
            writer.inTransaction(session -> session.find(Book.class, 1).title = "Persuasion");
            expect(title(reader), "Persuasion");
            expect(reader.getStatistics().getSecondLevelCacheHitCount(), 2L);
            expect(reader.getStatistics().getPrepareStatementCount(), 0L);
            writer.getCache().evictEntityData(Book.class);
            expect(title(reader), "Persuasion");
            expect(reader.getStatistics().getPrepareStatementCount(), 1L);
        }
    }

    static void queries(Config first, Config second) throws IOException {
        try (var writer = open("queries", first); var reader = open("queries", second)) {
            writer.inTransaction(session -> session.persist(new Book(1, "Emma")));
            expect(titles(writer), List.of("Emma"));
            expect(titles(reader), List.of("Emma"));
            expect(reader.getStatistics().getQueryCacheHitCount(), 1L);
            expect(reader.getStatistics().getPrepareStatementCount(), 0L);
            writer.inTransaction(session -> session.persist(new Book(2, "Persuasion")));
            expect(titles(reader), List.of("Emma", "Persuasion"));
            expect(reader.getStatistics().getQueryCacheMissCount(), 1L);
        }
    }

    private static String title(SessionFactory factory) {
        return factory.fromTransaction(session -> session.find(Book.class, 1).title);
    }

    private static List<String> titles(SessionFactory factory) {
        return factory.fromTransaction(session ->
                session.createSelectionQuery("select title from Book order by id", String.class).setCacheable(true).list());
    }

    private static SessionFactory open(String database, Config redisson) throws IOException {
        // The provider makes one client for each file.
        var file = Files.writeString(Files.createTempFile(Path.of("."), "redisson-", ".yaml"),
                "singleServerConfig:\n  address: " + redisson.useSingleServer().getAddress() + "\n");
        return new Configuration()
                .addAnnotatedClass(Book.class)
                .setProperty("jakarta.persistence.jdbc.url", "jdbc:h2:mem:" + database)
                .setProperty("hibernate.hbm2ddl.auto", "update")
                .setProperty("hibernate.generate_statistics", "true")
                .setProperty("hibernate.cache.use_query_cache", "true")
                .setProperty("hibernate.cache.region_prefix", database)
                .setProperty("hibernate.cache.region.factory_class", "jcache")
                .setProperty("hibernate.javax.cache.uri", file.toUri().toString())
                .setProperty("hibernate.javax.cache.missing_cache_strategy", "create")
                .buildSessionFactory();
    }
}
