<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Extension;
use Ephpm\Kv\SessionIds;
use Ephpm\Kv\Task;

/** Laravel's sessions. They have the keys of PHP's own, so the extension protects them alike and `cache:clear` leaves them. */
final class SessionHandler implements \SessionHandlerInterface
{
    use SessionIds;

    /** The extension's value for the user of a session that an operator has ended. */
    private const ENDED = 'ended';
    /** The user's key lasts so many seconds longer than its session, so that most requests need not extend it. */
    private const SPARE = 120;

    /**
     * The last session that each task has read. The first id is set if the session exists, but no reachable host could give it.
     * The second is set if it had a user.
     *
     * @var \WeakMap<object, array{?string, ?string}>
     */
    private \WeakMap $lastRead;
    /** @internal A pair removes the mark of an ended session itself, once its other store is empty. */
    public bool $isPaired = false;

    /**
     * @param string $application keeps the sessions of applications apart
     * @param float $seconds how long a session lasts after its last request
     * @param \Closure(): mixed $user gives the id of the user, if the request knows it
     */
    public function __construct(private readonly string $application, private readonly float $seconds, private readonly \Closure $user)
    {
        $this->lastRead = new \WeakMap();
    }

    public function __clone()
    {
        $this->lastRead = clone $this->lastRead;
    }

    public function open(string $path, string $name): bool
    {
        return true;
    }

    public function close(): bool
    {
        return true;
    }

    public function read(string $id): string
    {
        // The visitor's last request may have run on another host a moment ago.
        $data = Extension::fresh($key = $this->key($id));
        $unreadable = $data === null && ephpm_kv_degraded() && @ephpm_kv_exists($key) ? $id : null;
        $user = @ephpm_kv_get("$key:user");
        $this->lastRead[Task::current()] = [$unreadable, $data !== null && $user !== null && $user !== self::ENDED ? $id : null];
        if ($user === self::ENDED && Extension::fresh("$key:user") === self::ENDED) {
            $this->isPaired || $this->destroy($id);
            return '';
        }
        return $data ?? '';
    }

    public function write(string $id, string $data): bool
    {
        [$key, $seconds] = [$this->key($id), max(1, $this->seconds)];
        [$unreadable] = $this->lastRead[Task::current()] ?? [null];
        $before = @ephpm_kv_get("$key:user");
        if ($id === $unreadable || $this->hasEnded($id, $before)) {
            return false;
        }
        $user = ($this->user)();
        if ($user !== null && "=$user" !== $before) {
            // Without this key, an operator could not end the session.
            self::store("$key:user", "=$user", $seconds + self::SPARE);
        } elseif ($before !== null && @ephpm_kv_ttl("$key:user") < $seconds + self::SPARE / 2) {
            @ephpm_kv_expire("$key:user", Extension::ttl($seconds + self::SPARE));
        }
        self::store($key, $data, $seconds);
        return true;
    }

    public function destroy(string $id): bool
    {
        // Laravel ignores a false, and the session would outlive its logout.
        return Extension::delete($this->key($id)) && Extension::delete($this->key($id) . ':user')
            ?: throw new \RuntimeException("ephpm_kv cannot delete a session: see PHP's error log");
    }

    public function gc(int $max_lifetime): int
    {
        return 0;
    }

    /**
     * Whether the session has ended since this task read it.
     *
     * @internal
     * @param ?string $copy this host's copy of the user's key
     */
    public function hasEnded(string $id, ?string $copy): bool
    {
        [, $withUser] = $this->lastRead[Task::current()] ?? [null, null];
        // A later request removes the mark, so a user that has gone is an end too.
        $isEnd = static fn(?string $user): bool => $user === self::ENDED || $user === null && $id === $withUser;
        return $isEnd($copy) && $isEnd(Extension::fresh($this->key($id) . ':user'));
    }

    /** Laravel ignores a false, and the visitor would lose the session without a trace. */
    private static function store(string $key, string $data, float $seconds): void
    {
        Extension::set($key, $data, $seconds, kind: null) || throw new \RuntimeException(
            'ephpm_kv cannot store a session of ' . strlen($data) . ' bytes: see ephpm_kv.value_max and ephpm_kv.memory',
        );
    }

    /**
     * PHP's own ids have no dot, so no request can open this session as one of them.
     *
     * @internal
     */
    public function key(string $id): string
    {
        return 'session:{' . hash('xxh3', $this->application) . ".$id}";
    }
}
