package apps;

import static apps.Checks.check;

import java.util.HashMap;
import java.util.List;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.data.redis.core.RedisKeyValueAdapter.EnableKeyspaceEvents;
import org.springframework.data.redis.repository.configuration.EnableRedisRepositories;

/** A Spring Boot web application, which is started once for each client and topology. */
public final class Main {
    private static final List<Class<? extends Feature>> FEATURES = List.of(
            Server.class, Caching.class, Sessions.class, Templates.class, Messaging.class, Repositories.class, Keys.class);

    @EnableAutoConfiguration
    @EnableCaching
    @EnableRedisRepositories(considerNestedRepositories = true, enableKeyspaceEvents = EnableKeyspaceEvents.ON_STARTUP)
    @Import({Browser.class, Caching.Prices.class, Caching.ShortOffers.class, Sessions.Pages.class})
    static class Application {}

    private Main() {}

    public static void main(String[] args) throws Exception {
        switch (args[0]) {
            case "check" -> checkAll();
            case "work" -> queue().work();
            case "produce" -> Checks.produce(queue()::enqueue);
            case "count" -> System.out.println(queue().unfinished());
            case "serve" -> Checks.serve(args[1].equals("lettuce") ? new LettuceRequests() : new JedisRequests());
            case "serve-template" -> Checks.serve(startWithoutWeb(TemplateRequests.class, new Setup(args[1], Topology.CLUSTER)));
            default -> throw new IllegalArgumentException("expected check, work, produce, count, serve or serve-template");
        }
        // The libraries' threads would keep the process alive.
        System.exit(0);
    }

    private static void checkAll() {
        for (var topology : Topology.values()) {
            for (var client : List.of("lettuce", "jedis")) {
                var setup = new Setup(client, topology);
                check(setup + " starts and stops", () -> checkFeatures(setup));
            }
        }
    }

    private static void checkFeatures(Setup setup) {
        var builder = new SpringApplicationBuilder(Application.class).sources(FEATURES.toArray(Class<?>[]::new))
                .properties("server.port=" + Checks.ports("SPARE_PORT").get(0));
        try (var context = start(builder, setup)) {
            FEATURES.forEach(feature -> context.getBean(feature).check(setup));
        }
    }

    private static Jobs queue() {
        var setup = new Setup("lettuce", Checks.port() == 0 ? Topology.SENTINEL : Topology.STANDALONE);
        return startWithoutWeb(Jobs.class, setup);
    }

    private static <T> T startWithoutWeb(Class<T> bean, Setup setup) {
        return start(new SpringApplicationBuilder(bean).web(WebApplicationType.NONE), setup).getBean(bean);
    }

    private static ConfigurableApplicationContext start(SpringApplicationBuilder builder, Setup setup) {
        var properties = new HashMap<String, Object>(setup.topology().properties());
        properties.put("spring.data.redis.client-type", setup.client());
        return builder.properties(properties).run();
    }
}
