<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony\Bundle;

use Ephpm\Kv\SessionPair;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\StrictSessionHandler;

/**
 * Fits the extension's save handler, or a pair, to Symfony.
 *
 * @internal
 */
final class SessionHandler extends StrictSessionHandler
{
    /** The bytes of the last read. */
    private string $stored = '';

    public function __construct(private readonly \SessionHandler|SessionPair $store)
    {
        parent::__construct($store);
    }

    /**
     * Symfony's marshaller does not encrypt `$data` here, so it must not be written.
     *
     * @mago-expect analysis:incompatible-parameter-name PHP's interface and Symfony's class differ in it
     */
    public function updateTimestamp(#[\SensitiveParameter] mixed $id, mixed $data): bool
    {
        return $this->store instanceof SessionPair && $this->stored !== ''
            ? $this->store->renew((string)$id, $this->stored)
            : $this->write((string)$id, $this->stored);
    }

    /** @throws \RuntimeException if the read fails. With an empty result, the visitor would get a new session */
    protected function doRead(#[\SensitiveParameter] string $sessionId): string
    {
        $data = $this->store->read($sessionId);
        if ($data === false) {
            throw new \RuntimeException("Cannot read the session: see PHP's warning.");
        }
        return $this->stored = $data;
    }

    protected function doDestroy(#[\SensitiveParameter] string $sessionId): bool
    {
        // For a session that was never stored, the old handler would delete a cookie that the visitor does not have.
        return $this->store instanceof SessionPair && $this->stored === '' || parent::doDestroy($sessionId);
    }
}
