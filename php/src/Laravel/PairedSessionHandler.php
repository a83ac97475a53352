<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\SessionPair;
use Illuminate\Session\CookieSessionHandler;
use Illuminate\Session\ExistenceAwareInterface;

/**
 * A session driver such as `redis+ephpm_kv`. Laravel writes the session in every request, which makes the copy.
 *
 * @internal
 */
final class PairedSessionHandler extends SessionPair implements ExistenceAwareInterface
{
    /** @throws \InvalidArgumentException for the driver `cookie` */
    public function __construct(
        private readonly SessionHandler $handler,
        \SessionHandlerInterface $old,
        bool $oursIsPrimary,
    ) {
        if ($old instanceof CookieSessionHandler) {
            throw new \InvalidArgumentException('session.driver cannot pair ephpm_kv with cookie, which has no store.');
        }
        $handler->isPaired = true;
        parent::__construct($handler, $old, $oursIsPrimary, $handler->key(...), locks: false);
    }

    public function write(string $id, string $data): bool
    {
        // The old store would take back a session that has ended while this request ran.
        $user = @ephpm_kv_get($this->handler->key($id) . ':user');
        return !$this->handler->hasEnded($id, $user) && parent::write($id, $data);
    }

    /** The database driver must know whether to insert or to update. */
    public function setExists(mixed $value): static
    {
        if ($this->old instanceof ExistenceAwareInterface) {
            $this->old->setExists($value === true);
        }
        return $this;
    }
}
