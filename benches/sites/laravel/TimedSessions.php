<?php

declare(strict_types=1);

namespace Bench\Sites;

use Illuminate\Session\SessionManager;
use Illuminate\Session\Store;
use SessionHandlerInterface;

/** The session driver `timed`, which times another one. */
final class TimedSessions implements SessionHandlerInterface
{
    public function __construct(private SessionHandlerInterface $handler)
    {
    }

    public static function register(): void
    {
        /** @var SessionManager $sessions */
        $sessions = app('session');
        $sessions->extend('timed', function () use ($sessions): TimedSessions {
            /** @var Store $store */
            $store = Meter::inStore(static fn(): mixed => $sessions->driver((string) config('timed.session')));
            return new TimedSessions($store->getHandler());
        });
    }

    public function open(string $path, string $name): bool
    {
        return Meter::inStore(fn(): bool => $this->handler->open($path, $name));
    }

    public function close(): bool
    {
        return Meter::inStore(fn(): bool => $this->handler->close());
    }

    public function read(string $id): string|false
    {
        return Meter::inStore(fn(): string|false => $this->handler->read($id));
    }

    public function write(string $id, string $data): bool
    {
        return Meter::inStore(fn(): bool => $this->handler->write($id, $data));
    }

    public function destroy(string $id): bool
    {
        return Meter::inStore(fn(): bool => $this->handler->destroy($id));
    }

    public function gc(int $max_lifetime): int
    {
        // Laravel 8 returns true.
        return Meter::inStore(fn(): int => (int) $this->handler->gc($max_lifetime));
    }
}
