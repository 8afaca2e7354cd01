package apps;

import java.net.CookieManager;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import org.springframework.beans.factory.annotation.Value;

/** Visits the application's pages, and keeps their cookies. */
final class Browser {
    private final CookieManager cookies = new CookieManager();
    private final HttpClient client = HttpClient.newBuilder().cookieHandler(cookies).build();
    private final int port;

    Browser(@Value("${server.port}") int port) {
        this.port = port;
    }

    String get(String path) throws Exception {
        var request = HttpRequest.newBuilder(URI.create("http://" + Checks.HOST + ":" + port + path)).timeout(Checks.WAIT);
        var response = client.send(request.build(), BodyHandlers.ofString());
        if (response.statusCode() != 200) {
            throw new AssertionError(path + ": " + response.statusCode() + " " + response.body());
        }
        return response.body();
    }

    void forgetCookies() {
        cookies.getCookieStore().removeAll();
    }
}
