<?php
// Laravel's queue and cache, configured as in a new project: phpredis, the queue in database 0, the cache in 1.

require 'Illuminate/autoload.php';

use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\{Application, Console\Kernel, Exceptions\Handler, Providers\ConsoleSupportServiceProvider};
use Illuminate\Support\Facades\{Artisan, Cache, Queue};

class Record implements ShouldQueue
{
    public static array $ran = [];

    public function __construct(public int $number)
    {
    }

    public function handle(): void
    {
        self::$ran[] = $this->number;
    }
}

function boot(): void
{
    $server = ['host' => '127.0.0.1', 'port' => getenv('PORT')];
    $config = [
        'app' => ['env' => 'production', 'providers' => [
            ConsoleSupportServiceProvider::class,
            Illuminate\Bus\BusServiceProvider::class,
            Illuminate\Cache\CacheServiceProvider::class,
            Illuminate\Database\DatabaseServiceProvider::class,
            Illuminate\Filesystem\FilesystemServiceProvider::class,
            Illuminate\Queue\QueueServiceProvider::class,
            Illuminate\Redis\RedisServiceProvider::class,
        ]],
        'database' => ['redis' => [
            'client' => 'phpredis',
            'options' => ['prefix' => 'laravel_database_'],
            'default' => $server + ['database' => '0'],
            'cache' => $server + ['database' => '1'],
        ]],
        'cache' => ['default' => 'redis', 'prefix' => 'laravel_cache', 'stores' => [
            'redis' => ['driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default'],
        ]],
        'queue' => ['default' => 'redis', 'failed' => ['driver' => 'null'], 'connections' => [
            'redis' => ['driver' => 'redis', 'connection' => 'default', 'queue' => 'default', 'retry_after' => 90],
        ]],
        'logging' => ['default' => 'errorlog', 'channels' => ['errorlog' => ['driver' => 'errorlog']]],
    ];
    mkdir('bootstrap/cache', recursive: true);
    mkdir('config');
    foreach ($config as $name => $values) {
        file_put_contents("config/$name.php", '<?php return ' . var_export($values, true) . ';');
    }
    $app = new Application(getcwd());
    $app->singleton(Illuminate\Contracts\Console\Kernel::class, Kernel::class);
    $app->singleton(ExceptionHandler::class, Handler::class);
    $app->make(Illuminate\Contracts\Console\Kernel::class)->bootstrap();
}

function expect(mixed $got, mixed $wanted): void
{
    if ($got !== $wanted) {
        throw new Exception(sprintf('got %.100s, expected %.100s', json_encode($got), json_encode($wanted)));
    }
}

/** Runs a worker until the queue is empty, and returns the numbers of its jobs. */
function work(): array
{
    Record::$ran = [];
    Artisan::call('queue:work', ['--stop-when-empty' => true, '--sleep' => 0]);
    return Record::$ran;
}

$checks = [
    'jobs' => function () {
        array_map(fn ($n) => Queue::push(new Record($n)), range(1, 20));
        expect([work(), Queue::size()], [range(1, 20), 0]);
    },
    'delayed_job' => function () {
        Queue::later(3, new Record(1));
        expect(work(), []);
        sleep(3);
        expect(work(), [1]);
    },
    'values_and_counters' => function () {
        expect([Cache::add('n', 1, 60), Cache::add('n', 5, 60), Cache::increment('n', 2)], [true, false, 3]);
        Cache::putMany(['a' => 'one', 'b' => ['two']], 60);
        expect(Cache::many(['a', 'b', 'c']), ['a' => 'one', 'b' => ['two'], 'c' => null]);
    },
    'tags' => function () {
        Cache::tags('people')->put('ann', 'one', 60);
        Cache::tags('places')->put('rome', 'two', 60);
        Cache::tags('people')->flush();
        expect([Cache::tags('people')->get('ann'), Cache::tags('places')->get('rome')], [null, 'two']);
    },
    'locks' => function () {
        [$first, $second] = [Cache::lock('report', 60), Cache::lock('report', 60)];
        expect([$first->get(), $second->get(), $first->release(), $second->get()], [true, false, true, true]);
    },
    'clearing_the_cache_leaves_the_queue' => function () {
        Queue::push(new Record(7));
        Cache::forever('page', 'text');
        expect(Cache::get('page'), 'text');
        Artisan::call('cache:clear');
        expect([Cache::get('page'), work()], [null, [7]]);
    },
];

boot();
foreach ($checks as $name => $check) {
    try {
        $check();
        echo "passed: $name\n";
    } catch (Throwable $error) {
        echo "failed: $name: {$error->getMessage()}\n";
    }
}
