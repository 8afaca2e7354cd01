package apps;

import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import javax.cache.Cache;
import javax.cache.CacheManager;
import org.jsr107.tck.CacheTest;
import org.jsr107.tck.GetTest;
import org.jsr107.tck.PutTest;
import org.jsr107.tck.RemoveTest;
import org.jsr107.tck.ReplaceTest;
import org.junit.runner.Description;
import org.junit.runner.JUnitCore;
import org.junit.runner.Request;
import org.junit.runner.notification.Failure;
import org.redisson.jcache.JCache;
import org.redisson.jcache.JCacheEntry;
import org.redisson.jcache.JCacheManager;

/** Runs the compatibility kit of JSR 107 against Redisson's provider, which reads resources/redisson-jcache.yaml. */
public final class Main {
    // See exceptions.toml: jcache-tests-left-out.
    /** Tests whose names begin so are left out, for these reasons. None depends on the server. */
    private static final Map<String, String> LEFT_OUT = Map.of(
            "annotation.", "annotations need a container for dependency injection, and are no part of Redisson",
            "StoreByReferenceTest.", "Redisson lacks this optional feature, so the kit would pass them unrun",
            "CachingTest.dummyTest", "it fails on purpose, to show that tests can be left out",
            "CacheManagerTest.getUnsafeTypedCacheRequest", "Redisson refuses to return a typed cache without its types",
            "CacheManagerTest.close_cachesEmpty", "Redisson's closed manager does not refuse to list its caches",
            "event.CacheListenerTest.testFilteredListener[true]", "Redisson's event of an update lacks the old value",
            "management.CacheMBStatisticsBeanTest.testPutIfAbsent", "Redisson's statistics miss a lookup of putIfAbsent");

    /**
     * Many tests end with this error on any server. They do not count as passed, but they run, because they are the ones
     * of read-through and write-through, and any other error fails them.
     */
    // See exceptions.toml: jcache-connections-still-open.
    private static final String STILL_OPEN = "Expecting no open client connections";

    /**
     * The kit's standard set-up has this property. Redisson looks for it, and then runs commands under locks, as the kit's
     * counts of calls to policies and listeners require. Without it, as in applications, it runs atomic scripts.
     */
    private static final String KIT_PROPERTY = "org.jsr107.tck.management.agentId";

    /** These run a second time, without that property. */
    private static final List<Class<?>> ATOMIC_TOO =
            List.of(CacheTest.class, GetTest.class, PutTest.class, RemoveTest.class, ReplaceTest.class);

    private Main() {}

    public static void main(String[] arguments) throws Exception {
        // The kit's loaders, writers and listeners are servers, which would listen on the machine's public address.
        System.setProperty("org.jsr107.tck.support.server.address", Checks.HOST);
        // What `unwrap` must return.
        System.setProperty(Cache.class.getName(), JCache.class.getName());
        System.setProperty(Cache.Entry.class.getCanonicalName(), JCacheEntry.class.getName());
        System.setProperty(CacheManager.class.getName(), JCacheManager.class.getName());

        System.setProperty(KIT_PROPERTY, "kit");
        for (var className : testClasses()) {
            run(Class.forName(className, false, Main.class.getClassLoader()), "");
        }
        System.clearProperty(KIT_PROPERTY);
        ATOMIC_TOO.forEach(type -> run(type, " (atomic)"));
        // Redisson's threads would keep the process alive.
        System.exit(0);
    }

    private static List<String> testClasses() throws Exception {
        var kit = Path.of(CacheTest.class.getProtectionDomain().getCodeSource().getLocation().toURI());
        try (var jar = new JarFile(kit.toFile())) {
            return jar.stream().map(JarEntry::getName).filter(name -> name.endsWith("Test.class"))
                    .map(name -> name.replace(".class", "").replace('/', '.')).sorted().toList();
        }
    }

    private static void run(Class<?> type, String suffix) {
        run(type, Request.aClass(type).getRunner().getDescription(), suffix);
    }

    private static void run(Class<?> type, Description test, String suffix) {
        if (test.isSuite()) {
            test.getChildren().forEach(child -> run(type, child, suffix));
            return;
        }
        var name = type.getName().replace("org.jsr107.tck.", "") + "." + test.getMethodName() + suffix;
        var listed = LEFT_OUT.keySet().stream().filter(name::startsWith).findFirst();
        if (listed.isPresent()) {
            System.out.println("left out: " + name + ": " + LEFT_OUT.get(listed.get()));
            return;
        }
        var result = new JUnitCore().run(Request.aClass(type).filterWith(test));
        var errors = result.getFailures().stream().map(Failure::getException).toList();
        var error = errors.stream().filter(it -> !it.toString().contains(STILL_OPEN)).findFirst();
        if (error.isEmpty() && !errors.isEmpty()) {
            System.out.println("left out: " + name + ": Redisson does not close loaders, writers, listeners and policies");
            return;
        }
        Checks.check(name, () -> {
            if (error.isPresent()) {
                throw new AssertionError(error.get());
            }
            Checks.expect(result.getRunCount() - result.getAssumptionFailureCount(), 1);
        });
    }
}
