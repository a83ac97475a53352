<?php
// An application behind a middleware.

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\LimitRequests;
use Illuminate\Config\Repository;
use Illuminate\Contracts\Http\Kernel;
use Illuminate\Foundation\Application;
use Illuminate\Http\Request;
use Nyholm\Psr7\Factory\Psr17Factory;
use Nyholm\Psr7\Response;
use Nyholm\Psr7\ServerRequest;
use Psr\Http\Message\ResponseInterface;
use Psr\Http\Message\ServerRequestInterface;
use Psr\Http\Server\RequestHandlerInterface;

require_once 'Nyholm/Psr7/autoload.php';
require_once __DIR__ . '/ours.php';
require_once __DIR__ . '/contracts.php';

/**
 * @param array<string, string> $headers
 * @return array{int, array<string, list<string>>, string} status, headers and body
 */
function psr15(string $method, array $headers): array
{
    $application = new class implements RequestHandlerInterface {
        public function handle(ServerRequestInterface $request): ResponseInterface
        {
            if ($request->getMethod() === 'PUT') {
                return new Response(401, ['WWW-Authenticate' => 'Basic']);
            }
            return $request->getMethod() === 'THROW' ? throw new \DomainException() : new Response(200, [], 'page');
        }
    };
    $request = new ServerRequest($method, '/', $headers, serverParams: ['remote_addr' => '127.0.0.1', 'request_method' => $method]);
    $response = (new LimitRequests(new Psr17Factory()))->process($request, $application);
    return [$response->getStatusCode(), $response->getHeaders(), (string)$response->getBody()];
}

/** As {@see psr15()}, through Laravel's kernel in a worker of Octane. */
function octane(string $method, array $headers): array
{
    require_once 'Illuminate/autoload.php';
    $_SERVER['LARAVEL_OCTANE'] = '1';
    $app = new Application();
    $app->instance('config', new Repository());
    $app->singleton(Kernel::class, \Illuminate\Foundation\Http\Kernel::class);
    $app->bootstrapWith([]);
    $app->register(Provider::class);
    $app['router']->any('/', static fn(): string => 'page');
    $app['router']->put('/', static fn() => new \Illuminate\Http\Response('', 401, ['WWW-Authenticate' => 'Basic']));
    $request = Request::create('/', $method);
    $request->headers->add(array_filter($headers, static fn(string $name): bool => !str_contains($name, '_'), ARRAY_FILTER_USE_KEY));
    $response = $app[Kernel::class]->handle($request);
    return [$response->getStatusCode(), $response->headers->all(), $response->getContent()];
}
