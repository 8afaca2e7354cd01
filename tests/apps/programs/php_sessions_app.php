<?php
// PHP's sessions in php-memcached, with the list of all nodes. By default they use the binary protocol, and locks.

$servers = array_map(fn ($port) => "127.0.0.1:$port", explode(' ', getenv('PORTS')));
// Output would count as sent headers, after which no session starts.
ob_start();
ini_set('session.save_handler', 'memcached');
ini_set('session.save_path', implode(',', $servers));
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

/** Runs a function as a request of this session would. */
function request(string $id, callable $handle): mixed
{
    session_id($id);
    session_start();
    $result = $handle();
    if (session_status() === PHP_SESSION_ACTIVE) {
        session_write_close();
    }
    return $result;
}

function check(string $name, mixed $wanted, callable $run): void
{
    try {
        $got = $run();
        echo $got === $wanted ? "passed: $name\n" : "failed: $name: got " . substr(json_encode($got), 0, 100) . "\n";
    } catch (Throwable $error) {
        echo "failed: $name: {$error->getMessage()}\n";
    }
}

if ($argv[1] === 'count') {
    // As many tries as the others may hold the lock for.
    ini_set('memcached.sess_lock_retries', '200');
    for ($i = 0; $i < 20; $i++) {
        request('counted', fn () => $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1);
    }
    exit;
}

check('write_and_read', ['user' => 'ann'], function () {
    request('one', fn () => $_SESSION['user'] = 'ann');
    // Unchanged, so it is only touched.
    request('one', fn () => null);
    return request('one', fn () => $_SESSION);
});
check('large_session', true, function () {
    $large = random_bytes(900_000);
    request('large', fn () => $_SESSION['data'] = $large);
    return request('large', fn () => $_SESSION['data'] === $large);
});
check('regenerated_id', [[], ['user' => 'ann']], function () {
    $id = request('one', fn () => session_regenerate_id(true) ? session_id() : '');
    return [request('one', fn () => $_SESSION), request($id, fn () => $_SESSION)];
});
check('destroy', [], function () {
    request('large', fn () => session_destroy());
    return request('large', fn () => $_SESSION);
});
check('concurrent_requests_take_turns', [[0, 0, 0], 60], function () {
    $others = array_map(fn () => proc_open([PHP_BINARY, __FILE__, 'count'], [], $pipes), range(1, 3));
    return [array_map('proc_close', $others), request('counted', fn () => $_SESSION['n'])];
});
