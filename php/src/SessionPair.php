<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Keeps a framework's sessions in two stores, by the rules of the extension's `redis+ephpm_kv`.
 * The primary decides every answer. The secondary gets every change, and its failure is only logged.
 *
 * @internal
 */
class SessionPair implements \SessionHandlerInterface
{
    use SessionIds;

    /** The extension's value for the user of a session that an operator has ended. */
    private const ENDED = 'ended';
    /** With this save path, the extension's read leaves that mark. */
    private const PAIRED = 'ephpm_kv:paired';
    /** The end of the extension's warning about a session that stays locked. */
    private const LOCKED = 'ephpm_kv.session_lock_wait';

    /** Until this time, in Unix seconds, no further failure is logged. */
    private static int $silenceEnd = 0;

    private readonly \SessionHandlerInterface $primary;
    private readonly \SessionHandlerInterface $secondary;

    /**
     * @param \SessionHandlerInterface $ours its read must leave the mark of an ended session
     * @param \Closure(string): string $keyOf gives our key of a session id
     * @param bool $locks whether our handler locks a session. Only then may a read copy it
     */
    public function __construct(
        private readonly \SessionHandlerInterface $ours,
        protected readonly \SessionHandlerInterface $old,
        bool $oursIsPrimary,
        private readonly \Closure $keyOf,
        private readonly bool $locks,
    ) {
        $this->primary = $oursIsPrimary ? $ours : $old;
        $this->secondary = $oursIsPrimary ? $old : $ours;
    }

    /** Counts a secondary's failure, and logs as often as {@see Extension::log}. No other line may silence this one. */
    public static function report(string $store, string $why): void
    {
        self::note($store !== 'ephpm_kv', secondaryFailed: true);
        if (time() < self::$silenceEnd) {
            return;
        }
        self::$silenceEnd = time() + 60;
        $why = addcslashes(substr($why, 0, 200), "\0..\37\177..\377");
        error_log("ephpm/kv: the two session stores may differ: $store has failed: $why");
    }

    public function open(string $path, string $name): bool
    {
        return $this->change('', fn(\SessionHandlerInterface $store): mixed
            => $store->open($store === $this->ours ? self::PAIRED : $path, $name));
    }

    public function close(): bool
    {
        try {
            return $this->call($this->old, '', fn(): mixed => $this->old->close()) !== false;
        } finally {
            $this->ours->close();
        }
    }

    public function read(string $id): string|false
    {
        self::note($this->primary === $this->ours, secondaryFailed: false);
        $read = static fn(\SessionHandlerInterface $store): mixed => $store->read($id);
        // Every pair takes the locks in this order, so no two requests wait for each other.
        $ours = $this->call($this->ours, $id, $read);
        if ($ours !== false && $this->isMarked($id)) {
            return $this->finishLogout($id) ? '' : false;
        }
        $old = $ours === false ? false : $this->call($this->old, $id, $read);
        if ($old === false) {
            return false;
        }
        $data = (string)($this->primary === $this->ours ? $ours : $old);
        if ($ours === $old || $ours === null || $old === null || !$this->locks) {
            return $data;
        }
        $copy = static fn(\SessionHandlerInterface $store): mixed => $store->write($id, $data);
        return $this->call($this->secondary, $id, $copy) === false ? false : $data;
    }

    public function write(string $id, string $data): bool
    {
        $data = $this->isMarked($id) ? '' : $data;
        return $this->change($id, static fn(\SessionHandlerInterface $store): mixed => $store->write($id, $data));
    }

    /** Renews the expiry of a session that has not changed. */
    public function renew(string $id, string $data): bool
    {
        return $this->change($id, static fn(\SessionHandlerInterface $store): mixed
            => $store instanceof \SessionUpdateTimestampHandlerInterface
                ? $store->updateTimestamp($id, $data)
                : $store->write($id, $data));
    }

    public function destroy(string $id): bool
    {
        // Some handlers return false for a session that they do not have.
        return $this->change($id, static fn(\SessionHandlerInterface $store): bool
            => $store->destroy($id) || $store->read($id) === '');
    }

    /** Only the old store can have garbage. */
    public function gc(int $max_lifetime): int
    {
        return (int)$this->call($this->old, '', fn(): mixed => $this->old->gc($max_lifetime));
    }

    /** The library may be newer than the extension. */
    private static function note(bool $oursIsPrimary, bool $secondaryFailed): void
    {
        if (function_exists('ephpm_kv_session_pair')) {
            ephpm_kv_session_pair($oursIsPrimary, $secondaryFailed);
        }
    }

    /** Whether an operator has ended the session. Only our store knows that. */
    private function isMarked(string $id): bool
    {
        return Extension::fresh(Extension::key(($this->keyOf)($id) . ':user')) === self::ENDED;
    }

    /** Our destroy removes the mark, so it comes last: a request that finds no mark must find no session either. */
    private function finishLogout(string $id): bool
    {
        return $this->call($this->old, $id, fn(): mixed => $this->old->write($id, '')) !== false
            && $this->call($this->ours, $id, fn(): mixed => $this->ours->destroy($id)) !== false;
    }

    /**
     * Changes the primary, and the secondary if that has succeeded.
     *
     * @param \Closure(\SessionHandlerInterface): mixed $call
     */
    private function change(string $id, \Closure $call): bool
    {
        return $call($this->primary) !== false && $this->call($this->secondary, $id, $call) !== false;
    }

    /**
     * @param \Closure(\SessionHandlerInterface): mixed $call
     * @return mixed the result. False: the request's step fails. Null: the request goes on without the secondary
     */
    private function call(\SessionHandlerInterface $store, string $id, \Closure $call): mixed
    {
        if ($store === $this->primary) {
            return $call($store);
        }
        $why = 'it gives no reason';
        set_error_handler(static function (int $level, string $message) use (&$why): bool {
            $why = $message;
            return true;
        });
        try {
            $result = $call($store);
            if ($result !== false) {
                return $result;
            }
        } catch (\Exception $error) {
            // The outer exception of a database layer quotes the session's data.
            $why = ($error->getPrevious() ?? $error)->getMessage();
        } finally {
            restore_error_handler();
        }
        if (str_ends_with($why, self::LOCKED)) {
            // The store works. Without its lock, two requests could write the stores in different orders.
            trigger_error($why, E_USER_WARNING);
            return false;
        }
        self::report($store === $this->ours ? 'ephpm_kv' : get_debug_type($store), str_replace($id, 'ID', $why));
        return null;
    }
}
