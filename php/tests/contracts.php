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
