<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * The middlewares against the limit at a request's start, and the warning for a server that has neither.
 *
 * @group servers
 */
final class LimitRequestsTest extends TestCase
{
    private const LIMIT = ['ephpm_ratelimit.limit' => 2, 'ephpm_ratelimit.window' => 3600];
    private const APPLICATION = 'require "' . __DIR__ . '/middleware.php";';
    private const WARNING = 'ephpm_ratelimit.limit cannot act';

    /** Scripts that make the calls of a server. `%s` runs in the request. */
    private const SERVERS = [
        'streams' => '$server = stream_socket_server("tcp://127.0.0.1:0");
            $client = stream_socket_client("tcp://" . stream_socket_get_name($server, false));
            $connection = stream_socket_accept($server); %s fwrite($connection, "page"); echo fread($client, 4);',
        'RoadRunner' => 'getmypid(); crc32("process id"); %s echo crc32("response") === 0x3E7B0BFB ? "page" : "";',
    ];

    public static function settings(): array
    {
        $from = static fn(string $address): array => ['GET', ['X-Forwarded-For' => $address]];
        $user = static fn(string $name): array => ['GET', ['Authorization' => 'Basic ' . base64_encode("$name:secret")]];
        $preflight = ['OPTIONS', ['Access-Control-Request-Method' => 'PUT']];
        $withBody = ['OPTIONS', $preflight[1] + ['Content-Length' => '1']];
        $forged = ['GET', ['X_Forwarded_For' => '192.0.2.9', 'X-Forwarded-For' => '192.0.2.1']];
        return [
            'status' => [['status' => 503, 'policy' => 'gcra'], array_fill(0, 3, $from('192.0.2.1')), [200, 200, 503]],
            'allowance' => [['policy' => 'allowance'], array_fill(0, 3, $from('192.0.2.1')), [200, 200, 429]],
            'proxy' => [
                ['trusted_proxies' => '127.0.0.1', 'exclude' => '192.0.2.9', 'headers' => 0],
                [...array_map($from, ['192.0.2.1', '192.0.2.9, 192.0.2.1', '192.0.2.2', '192.0.2.9', '192.0.2.9', '192.0.2.9']), $forged],
                [200, 200, 200, 200, 200, 200, 429],
            ],
            'key' => [['key' => 'server:PHP_AUTH_USER'], array_map($user, ['anne', 'anne', 'bob', 'anne']), [200, 200, 200, 429]],
            'preflights' => [[], [$preflight, $withBody, $withBody, $preflight, $withBody], [200, 200, 200, 200, 429]],
            'concurrency' => [['concurrency' => 1], array_fill(0, 3, ['GET', []]), [200, 200, 429]],
            'another status' => [['count_status' => 401], array_fill(0, 3, ['GET', []]), [200, 200, 200]],
            'a counted status' => [['count_status' => 200], array_fill(0, 3, ['GET', []]), [200, 200, 429]],
            'worker time' => [['worker_time' => '0.001/3600'], array_fill(0, 2, ['GET', []]), [200, 429]],
            'ban' => [['ban' => 7200, 'ban_after' => '1/60'], array_fill(0, 4, ['GET', []]), [200, 200, 429, 429]],
            'observe' => [['mode' => 'observe'], array_fill(0, 3, ['GET', []]), [200, 200, 200]],
        ];
    }

    /** @dataProvider settings */
    public function testAMiddlewareAnswersAsTheLimitAtTheStart(array $settings, array $requests, array $statuses): void
    {
        $settings = array_combine(preg_filter('/^/', 'ephpm_ratelimit.', array_keys($settings)), $settings) + self::LIMIT;
        $server = self::server($settings);
        $expected = array_map(static fn(array $request): array => self::send($server, ...$request), $requests);
        $this->assertSame($statuses, array_column($expected, 0));
        foreach (['psr15', 'octane'] as $middleware) {
            $this->assertSame($expected, self::inScript(self::server($settings), $middleware, $requests), $middleware);
        }
    }

    public function testAnExceptionFreesThePlaceAndStaysCounted(): void
    {
        $server = self::server(['ephpm_ratelimit.concurrency' => 1, 'ephpm_ratelimit.count_status' => 401] + self::LIMIT);
        $request = 'try { echo Ephpm\Kv\Tests\psr15("THROW", [])[0]; } catch (DomainException) { echo "thrown "; }';
        $this->assertSame('thrown thrown 429', $server->script(self::APPLICATION . str_repeat($request, 3)));
    }

    public function testAChallengeIsNoFailure(): void
    {
        $requests = [...array_fill(0, 3, ['PUT', []]), ...array_fill(0, 3, ['PUT', ['Authorization' => 'Basic YTpi']])];
        foreach (['psr15', 'octane'] as $middleware) {
            $server = self::server(['ephpm_ratelimit.count_status' => 401] + self::LIMIT);
            $statuses = array_column(self::inScript($server, $middleware, $requests), 0);
            $this->assertSame([401, 401, 401, 401, 401, 429], $statuses, $middleware);
        }
    }

    public function testBothCountTogetherAndEachRequestOnce(): void
    {
        $server = self::server(['ephpm_ratelimit.limit' => 3] + self::LIMIT);
        $answers = [self::send($server, 'GET', []), ...self::inScript($server, 'psr15', [['GET', []]])];
        array_push($answers, self::send($server, 'GET', []), ...self::inScript($server, 'octane', [['GET', []]]));
        $left = array_map(static fn(array $answer): string => "$answer[0] " . explode(';', $answer[1]['ratelimit'])[1], $answers);
        $this->assertSame(['200 r=2', '200 r=1', '200 r=0', '429 r=0'], $left);
    }

    /**
     * @testWith ["streams"]
     *           ["RoadRunner"]
     */
    public function testAHostWarnsOnceOfAServerWithoutTheMiddleware(string $kind): void
    {
        $server = self::server(self::LIMIT);
        $run = static fn(string $code): string => $server->script($code, $kind === 'RoadRunner' ? ['RR_MODE' => 'http'] : []);
        $this->assertSame('page', $run('getmypid(); crc32(""); fwrite(STDOUT, "page");'), 'no response');
        $this->assertSame('page', $run(sprintf(self::SERVERS[$kind], 'ephpm_ratelimit_request([]);')), 'with a middleware');
        $without = sprintf(self::SERVERS[$kind], '');
        $this->assertMatchesRegularExpression('/^ephpm_kv: ' . self::WARNING . '.*\npage$/', $run($without));
        $this->assertSame('page', $run($without), 'the next worker');
    }

    public function testNoWarningWithoutALimitOrForAScript(): void
    {
        $this->assertSame('page', (new Server())->script(sprintf(self::SERVERS['streams'], '')));
        $this->assertSame('page', self::server(self::LIMIT)->script(sprintf(self::SERVERS['RoadRunner'], '')));
    }

    /** Its page `app.php` has the middleware too. The request that starts the server is not counted. */
    private static function server(array $settings): Server
    {
        $server = new Server($settings);
        file_put_contents("$server->directory/app.php", '<?php ' . self::APPLICATION . '
            [$status, $headers, $body] = Ephpm\Kv\Tests\psr15($_SERVER["REQUEST_METHOD"], getallheaders());
            echo $headers === [] ? $body : "counted twice";');
        $server->script('ephpm_ratelimit_unblock("127.0.0.1");');
        return $server;
    }

    private static function send(Server $server, string $method, array $headers): array
    {
        $lines = array_map(static fn(string $name, string $value): string => "$name: $value", array_keys($headers), $headers);
        $http = ['method' => $method, 'header' => [...$lines, 'Content-Type: text/plain'], 'ignore_errors' => true];
        $http += isset($headers['Content-Length']) ? ['content' => 'x'] : [];
        $stream = fopen("$server->url/app.php", 'r', context: stream_context_create(['http' => $http]));
        $received = stream_get_meta_data($stream)['wrapper_data'];
        preg_match_all('/^([\w-]+): (.*)$/m', implode("\n", $received), $fields);
        return self::comparable((int)substr($received[0], 9), array_combine($fields[1], array_chunk($fields[2], 1)), stream_get_contents($stream));
    }

    private static function inScript(Server $server, string $middleware, array $requests): array
    {
        $code = "echo json_encode(array_map(fn(\$it) => Ephpm\\Kv\\Tests\\$middleware(...\$it), " . var_export($requests, true) . '));';
        $said = preg_replace('/^ephpm_kv: ban of the client .*\n/', '', $server->script(self::APPLICATION . $code));
        return array_map(static fn(array $answer): array => self::comparable(...$answer), json_decode($said, true) ?? self::fail($said));
    }

    /** Keeps the headers of the limit, with their seconds in tens of minutes. */
    private static function comparable(int $status, array $headers, string $body): array
    {
        $names = ['ratelimit', 'ratelimit-policy', 'retry-after', ...($status === 200 ? [] : ['content-type', 'cache-control'])];
        $kept = array_intersect_key(array_map(implode(...), array_change_key_case($headers)), array_flip($names));
        ksort($kept);
        $kept = preg_replace_callback('/(?<=^|t=)\d+$/', static fn(array $seconds): string => (string)round($seconds[0] / 600), $kept);
        // Laravel adds "private".
        return [$status, str_replace(', private', '', $kept), $body];
    }
}
