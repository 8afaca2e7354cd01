package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;
import static org.springframework.session.FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME;

import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.context.event.EventListener;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;
import org.springframework.session.events.AbstractSessionEvent;
import org.springframework.session.events.SessionCreatedEvent;
import org.springframework.session.events.SessionDeletedEvent;
import org.springframework.session.events.SessionExpiredEvent;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Spring Session. The indexed repository serves the pages, and the plain one is called directly. */
final class Sessions implements Feature {
    @RestController
    static class Pages {
        @GetMapping("/login")
        String login(HttpSession session, String user) {
            session.setAttribute(PRINCIPAL_NAME_INDEX_NAME, user);
            return session.getId();
        }

        @GetMapping("/user")
        String user(HttpServletRequest request) {
            var session = request.getSession(false);
            return session == null ? "nobody" : (String) session.getAttribute(PRINCIPAL_NAME_INDEX_NAME);
        }

        @GetMapping("/renew")
        String renew(HttpServletRequest request) {
            return request.changeSessionId();
        }

        @GetMapping("/shorten")
        void shorten(HttpSession session) {
            session.setMaxInactiveInterval(1);
        }

        @GetMapping("/logout")
        void logout(HttpSession session) {
            session.invalidate();
        }
    }

    private final List<AbstractSessionEvent> events = new CopyOnWriteArrayList<>();
    private final RedisIndexedSessionRepository indexed;
    private final StringRedisTemplate redis;
    private final Browser browser;

    Sessions(RedisIndexedSessionRepository indexed, StringRedisTemplate redis, Browser browser) {
        this.indexed = indexed;
        this.redis = redis;
        this.browser = browser;
    }

    @EventListener
    void remember(AbstractSessionEvent event) {
        events.add(event);
    }

    @Override
    public void check(Setup setup) {
        var plain = new RedisSessionRepository(indexed.getSessionRedisOperations());
        plain.setRedisKeyNamespace("plain");
        setup.check("plain session", () -> plainSession(plain));
        setup.check("plain session expiry", () -> plainExpiry(plain));
        setup.check("session login and logout", this::loginAndLogout);
        setup.check("session created event", this::createdEvent);
        setup.check("session by principal", this::byPrincipal);
        setup.check("session with a new id", this::newId);
        // Spring listens to one node of a Redis Cluster, which tells only of its own keys.
        if (!setup.isCluster()) {
            setup.check("session deleted event", this::deletedEvent);
            setup.check("session expired event", this::expiredEvent);
        }
    }

    private <S extends Session> void plainSession(SessionRepository<S> plain) {
        var session = plain.createSession();
        session.setAttribute("cart", List.of("tea"));
        plain.save(session);
        var oldId = session.getId();
        var id = session.changeSessionId();
        plain.save(session);
        expect(plain.findById(oldId), null);
        expect(plain.findById(id).getAttribute("cart"), List.of("tea"));
        plain.deleteById(id);
        expect(plain.findById(id), null);
    }

    private <S extends Session> void plainExpiry(SessionRepository<S> plain) throws Exception {
        var session = plain.createSession();
        plain.save(session);
        var key = "plain:sessions:" + session.getId();
        expect(redis.getExpire(key) > 1700, true);
        session.setMaxInactiveInterval(Duration.ofSeconds(1));
        plain.save(session);
        eventually(() -> redis.hasKey(key), false);
    }

    private void loginAndLogout() throws Exception {
        login("ada");
        expect(browser.get("/user"), "ada");
        browser.get("/logout");
        expect(browser.get("/user"), "nobody");
        expect(sessionsOf("ada"), Set.of());
    }

    private void createdEvent() throws Exception {
        var id = login("bob");
        eventually(() -> eventsOf(id), List.of(SessionCreatedEvent.class));
    }

    private void byPrincipal() throws Exception {
        var ids = Set.of(login("cleo"), login("cleo"));
        login("dan");
        expect(sessionsOf("cleo"), ids);
    }

    private void newId() throws Exception {
        var oldId = login("eve");
        var id = browser.get("/renew");
        expect(browser.get("/user"), "eve");
        expect(indexed.findById(oldId), null);
        expect(sessionsOf("eve"), Set.of(id));
    }

    private void deletedEvent() throws Exception {
        var id = login("finn");
        eventually(() -> eventsOf(id), List.of(SessionCreatedEvent.class));
        browser.get("/logout");
        eventually(() -> eventsOf(id), List.of(SessionCreatedEvent.class, SessionDeletedEvent.class));
    }

    /** Nothing reads the session meanwhile, so the server must notice the expiry by itself. */
    private void expiredEvent() throws Exception {
        var id = login("gus");
        browser.get("/shorten");
        eventually(() -> eventsOf(id), List.of(SessionCreatedEvent.class, SessionExpiredEvent.class));
        expect(browser.get("/user"), "nobody");
        expect(redis.hasKey("spring:session:index:" + PRINCIPAL_NAME_INDEX_NAME + ":gus"), false);
    }

    /** Returns the id of a new session. */
    private String login(String user) throws Exception {
        browser.forgetCookies();
        return browser.get("/login?user=" + user);
    }

    private Set<String> sessionsOf(String user) {
        return indexed.findByPrincipalName(user).keySet();
    }

    private List<?> eventsOf(String id) {
        return events.stream().filter(event -> event.getSessionId().equals(id)).map(Object::getClass).toList();
    }
}
