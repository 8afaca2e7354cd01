package apps;

import java.util.Collection;
import java.util.List;
import java.util.Map;

/** What both libraries can do. An expiry is in seconds, or a Unix time, or 0 for never. */
interface Client {
    Object get(String key) throws Exception;

    Map<String, Object> getAll(List<String> keys) throws Exception;

    boolean set(String key, int expiry, Object value) throws Exception;

    boolean add(String key, Object value) throws Exception;

    boolean replace(String key, Object value) throws Exception;

    boolean append(String key, String text) throws Exception;

    boolean prepend(String key, String text) throws Exception;

    boolean delete(String key) throws Exception;

    boolean touch(String key, int expiry) throws Exception;

    long casValue(String key) throws Exception;

    boolean cas(String key, long casValue, Object value) throws Exception;

    long incr(String key, long by, long initial) throws Exception;

    long decr(String key, long by) throws Exception;

    /** One for each server in the list. */
    Collection<Map<String, String>> stats() throws Exception;

    Collection<String> versions() throws Exception;

    void flush() throws Exception;

    /** The checks of what only this library has, by name. */
    Map<String, Checks.Body> ownChecks();

    void close() throws Exception;
}
