package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;

import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.api.RMap;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.MapLoader;
import org.redisson.api.map.MapWriter;
import org.redisson.api.map.WriteMode;
import org.redisson.api.options.MapOptions;

/** Maps in front of a table of an SQL database. */
record Database(Clients clients) {
    void readThrough() {
        var table = new Table("loaded");
        table.write(Map.of(1, "one", 2, "two", 3, "three"));
        var mine = table.map(clients.first(), WriteMode.WRITE_THROUGH);
        expect(mine.get(1), "one");
        expect(table.map(clients.second(), WriteMode.WRITE_THROUGH).get(1), "one");
        expect(table.loads.get(), 1);
        expect(mine.get(4), null);
        mine.loadAll(false, 2);
        expect(clients.second().getMap(table.name).readAllMap(), table.rows());
    }

    void writeThrough() {
        var table = new Table("through");
        var map = table.map(clients.first(), WriteMode.WRITE_THROUGH);
        map.putAll(Map.of(1, "one", 2, "two"));
        map.put(1, "first");
        map.remove(2);
        expect(table.rows(), Map.of(1, "first"));
        expect(clients.second().getMap(table.name).readAllMap(), Map.of(1, "first"));
    }

    void writeBehind() throws Exception {
        var table = new Table("behind");
        var map = table.map(clients.first(), WriteMode.WRITE_BEHIND);
        var wanted = new HashMap<Integer, String>();
        for (int id = 0; id < 120; id++) {
            map.fastPut(id, "row " + id);
            wanted.put(id, "row " + id);
        }
        expect(clients.second().getMap(table.name).readAllMap(), wanted);
        eventually(table::rows, wanted);
        // The rows came in batches.
        expect(table.writes.get() < wanted.size(), true);
        map.fastRemove(0);
        wanted.remove(0);
        eventually(table::rows, wanted);
        map.destroy();
    }

    private static final class Table implements MapLoader<Integer, String>, MapWriter<Integer, String> {
        final String name;
        final AtomicInteger loads = new AtomicInteger(), writes = new AtomicInteger();

        Table(String name) {
            this.name = name;
            execute("create table texts (id int primary key, text varchar)");
        }

        RMap<Integer, String> map(RedissonClient client, WriteMode mode) {
            return client.getMap(MapOptions.<Integer, String>name(name).loader(this).writer(this).writeMode(mode));
        }

        Map<Integer, String> rows() {
            return execute("select id, text from texts");
        }

        @Override
        public String load(Integer id) {
            loads.incrementAndGet();
            return execute("select id, text from texts where id = ?", id).get(id);
        }

        @Override
        public Iterable<Integer> loadAllKeys() {
            return rows().keySet();
        }

        @Override
        public void write(Map<Integer, String> rows) {
            writes.incrementAndGet();
            rows.forEach((id, text) -> execute("merge into texts values (?, ?)", id, text));
        }

        @Override
        public void delete(Collection<Integer> ids) {
            ids.forEach(id -> execute("delete from texts where id = ?", id));
        }

        /** Returns the rows, if the statement has any. */
        private Map<Integer, String> execute(String sql, Object... parameters) {
            try (var connection = DriverManager.getConnection("jdbc:h2:mem:" + name + ";DB_CLOSE_DELAY=-1");
                    var statement = connection.prepareStatement(sql)) {
                for (int i = 0; i < parameters.length; i++) {
                    statement.setObject(i + 1, parameters[i]);
                }
                var rows = new HashMap<Integer, String>();
                if (statement.execute()) {
                    for (var result = statement.getResultSet(); result.next(); ) {
                        rows.put(result.getInt(1), result.getString(2));
                    }
                }
                return rows;
            } catch (SQLException error) {
                throw new IllegalStateException(error);
            }
        }
    }
}
