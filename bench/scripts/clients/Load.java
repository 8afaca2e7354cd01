import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.List;
import java.util.regex.Pattern;

/** What load.py does, with Java's own client: java Load.java NAME UNTIL NODE... */
class Load {
    static final HttpClient CLIENT = HttpClient.newHttpClient();
    static final Pattern CODE = Pattern.compile("\"code\":\"([^\"]*)\"");
    static List<String> nodes;
    static int sent;

    static void say(Object... words) {
        System.out.println(String.join("\t", List.of(words).stream().map(String::valueOf).toList()));
    }

    /** Asks one node after another. Returns null where nobody knows whether a write was carried out. */
    static HttpResponse<String> ask(String target, String body, String etag) throws InterruptedException {
        for (;;) {
            String node = nodes.get(sent % nodes.size());
            sent += 1;
            // Now and then some seconds, so that connections stand idle.
            int pause = sent % 100 == 0 ? sent / 100 % 8 * 1000 : 50;
            var request = HttpRequest.newBuilder(URI.create(node + target)).timeout(Duration.ofSeconds(10));
            if (body != null) request.PUT(BodyPublishers.ofString(body));
            if (etag != null) request.header("If-Match", etag);
            String what;
            boolean unsent;
            try {
                var answer = CLIENT.send(request.build(), BodyHandlers.ofString());
                if (List.of(200, 201, 404, 412).contains(answer.statusCode())) {
                    Thread.sleep(pause);
                    return answer;
                }
                var code = CODE.matcher(answer.body());
                what = answer.statusCode() + " " + (code.find() ? code.group(1) : "");
                unsent = answer.statusCode() == 503;
            } catch (java.io.IOException error) {
                unsent = error instanceof ConnectException;
                what = unsent ? "connection refused" : error.toString();
            }
            say("failed", System.currentTimeMillis(), node, body == null ? "GET" : "PUT", what);
            if (!unsent && body != null) return null;
            Thread.sleep(pause);
        }
    }

    public static void main(String[] words) throws InterruptedException {
        long until = 1000 * Long.parseLong(words[1]);
        nodes = List.of(words).subList(2, words.length);
        for (int keys = 1; System.currentTimeMillis() < until; keys++) {
            String key = words[0] + "/" + keys;
            String etag = null;
            int value = 0;
            while (System.currentTimeMillis() < until) {
                var stored = ask("/v1/kv/" + key, String.valueOf(value + 1), value % 2 == 1 ? etag : null);
                if (stored == null) break;
                value += 1;
                etag = stored.headers().firstValue("ETag").orElse(null);
                String read = ask("/v1/kv/" + key, null, null).body();
                String listed = ask("/v1/kv?prefix=" + key + "&values=true&limit=1", null, null).body();
                boolean isThere = read.equals(String.valueOf(value)) && listed.contains("\"value\":\"" + value + "\"");
                if (stored.statusCode() == 412 || !isThere) {
                    say("broken", key, value, stored.statusCode(), read, listed);
                }
            }
            say("key", key, value);
        }
        say("sent", sent);
    }
}
