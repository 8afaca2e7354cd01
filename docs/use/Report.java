import java.io.File;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Supplier;
import redis.clients.jedis.*;
import redis.clients.jedis.exceptions.*;

public class Report {
    static final String LOCK = "shop/report-lock";

    public static void main(String[] args) throws Exception {
        try (var client = connect()) {
            Object session = call(client, "SESSION", "OPEN", 30_000);
            var timer = Executors.newSingleThreadScheduledExecutor();
            timer.scheduleWithFixedDelay(() -> tell(client, "KEEPALIVE", session), 5, 5, TimeUnit.SECONDS);
            try {
                Object token;
                do {
                    token = call(client, "LOCK", LOCK, session, "WAIT", 3000, "KEEPPLACE");
                } while (token == null || token.equals(0L));
                System.out.println("report " + countReport(client, token)); // -> report 1
            } finally {
                timer.shutdownNow();
                tell(client, "CLOSE", session);
            }
        }
    }

    // Throws an exception that says FENCED if the lock was lost.
    static long countReport(UnifiedJedis client, Object token) throws InterruptedException {
        var key = UUID.randomUUID(); // One key for all attempts at this write.
        return retry(() -> {
            try (var transaction = client.multi()) {
                transaction.sendCommand(command("FENCE", LOCK, token));
                transaction.sendCommand(command("IDEMPOTENT", key));
                var count = transaction.incr("shop/reports");
                transaction.exec();
                return count.get();
            }
        });
    }

    // A failure is only logged: the session then expires, and its writes are refused.
    static void tell(UnifiedJedis client, String action, Object session) {
        try {
            call(client, "SESSION", action, session);
        } catch (JedisException | InterruptedException error) {
            System.err.println(error);
        }
    }

    static Object call(UnifiedJedis client, String name, Object... args) throws InterruptedException {
        return retry(() -> client.executeCommand(command(name, args)));
    }

    static CommandArguments command(String name, Object... args) {
        return new CommandArguments(name::getBytes).addObjects(args);
    }

    // Repeats a request for up to 30 s while nodes fail.
    static <T> T retry(Supplier<T> request) throws InterruptedException {
        for (long start = System.nanoTime(); ; Thread.sleep(200)) {
            try {
                return request.get();
            } catch (JedisException error) {
                boolean isFinal = error instanceof JedisDataException
                        && !error.getMessage().matches("(UNKNOWN|TRYAGAIN|CLUSTERDOWN|LOADING|NOTAPPLIED).*");
                if (isFinal || System.nanoTime() - start > 30e9) throw error;
            }
        }
    }

    // Copy here: the method connect() from "Connect an application".
}
