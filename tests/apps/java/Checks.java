package apps;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** What the Java programs share. ../catalog.py and ../queues.py say what a program must do. */
public final class Checks {
    public static final String HOST = "127.0.0.1";
    public static final Duration WAIT = Duration.ofSeconds(20);

    public interface Body {
        void run() throws Exception;
    }

    public interface Enqueue {
        void accept(int job) throws Exception;
    }

    public interface Requests {
        Object answer(String verb, String[] words) throws Exception;
    }

    private Checks() {}

    /** The node to use, or 0 if there are only Sentinels to ask for one. */
    public static int port() {
        return ports("PORT").stream().findFirst().orElse(0);
    }

    /** The ports in this environment variable; none if it is not set. */
    public static List<Integer> ports(String variable) {
        var words = System.getenv().getOrDefault(variable, "").split(" ");
        return Arrays.stream(words).filter(word -> !word.isEmpty()).map(Integer::valueOf).toList();
    }

    public static void check(String name, Body body) {
        try {
            body.run();
            System.out.println("passed: " + name);
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.out.println("failed: " + name + ": " + oneLine(error));
        }
    }

    public static void expect(Object got, Object wanted) {
        if (!Objects.deepEquals(got, wanted)) {
            throw new AssertionError("got " + describe(got) + ", expected " + describe(wanted));
        }
    }

    public static void eventually(Callable<?> read, Object wanted) throws Exception {
        long deadline = System.nanoTime() + WAIT.toNanos();
        Object got;
        while (!Objects.deepEquals(got = read.call(), wanted) && System.nanoTime() - deadline < 0) {
            Thread.sleep(50);
        }
        expect(got, wanted);
    }

    /** Waits for the next move of ../leaders.py to end, if that runs. */
    public static void awaitMovedLeaders() throws Exception {
        if (System.getenv("LEADERS_MOVE") != null) {
            var moves = new File("moves");
            long before = moves.length();
            eventually(() -> moves.length() > before, true);
        }
    }

    /** Appends one line, in a single write, so that several processes can share the file. */
    public static void append(String file, Object text) {
        try {
            Files.writeString(Path.of(file), oneLine(text) + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    public static void produce(Enqueue enqueue) throws IOException, InterruptedException {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            int job = Integer.parseInt(line);
            try {
                enqueue.accept(job);
                append("accepted", job);
            } catch (Exception error) {
                error.printStackTrace();
                append("refused", job);
                Thread.sleep(500);
            }
        }
    }

    /** Answers the requests of ../cluster_clients.py. */
    public static void serve(Requests requests) throws IOException {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            var words = line.split(" ");
            try {
                var reply = requests.answer(words[0], Arrays.copyOfRange(words, 1, words.length));
                var items = reply instanceof Collection<?> all ? all.stream() : Stream.of(reply);
                System.out.println("reply: " + items.map(String::valueOf).collect(Collectors.joining(" ")));
            } catch (Exception error) {
                System.out.println("error: " + oneLine(error));
            }
        }
    }

    public static void hear(String text) {
        System.out.println("message: " + text);
    }

    private static String oneLine(Object value) {
        return String.valueOf(value).replaceAll("\\R", " ");
    }

    /** Names the type too, because the Integer 1 does not equal the Long 1. */
    private static String describe(Object value) {
        return value == null ? "null" : String.format("%.100s (%s)", value, value.getClass().getSimpleName());
    }
}
