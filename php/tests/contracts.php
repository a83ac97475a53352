<?php
// Doubles of the contracts that Debian's packages lack.

declare(strict_types=1);

namespace Illuminate\Contracts\Cache;

if (!interface_exists(CanFlushLocks::class)) {
    interface CanFlushLocks
    {
        public function flushLocks(): bool;

        public function hasSeparateLockStore(): bool;
    }
}

namespace Psr\Http\Server;

use Psr\Http\Message\ResponseInterface;
use Psr\Http\Message\ServerRequestInterface;

if (!interface_exists(MiddlewareInterface::class)) {
    interface RequestHandlerInterface
    {
        public function handle(ServerRequestInterface $request): ResponseInterface;
    }

    interface MiddlewareInterface
    {
        public function process(ServerRequestInterface $request, RequestHandlerInterface $handler): ResponseInterface;
    }
}

namespace Illuminate\Cache\Limiters;

if (!class_exists(ConcurrencyLimiterBuilder::class)) {
    class LimiterTimeoutException extends \Exception
    {
    }

    /** It has only the public properties, which the tests set. */
    class ConcurrencyLimiterBuilder
    {
        public function __construct(public $connection, public $name, public $maxLocks = 1, public $releaseAfter = 60, public $timeout = 0, public $sleep = 250)
        {
        }
    }
}

namespace Prometheus\Storage;

interface Adapter
{
    public const COMMAND_INCREMENT_FLOAT = 2;
    public const COMMAND_SET = 3;
}

namespace Prometheus\Exception;

final class StorageException extends \Exception
{
}

namespace Prometheus;

final class MetricFamilySamples
{
    public function __construct(public readonly array $data)
    {
    }
}
