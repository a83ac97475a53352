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
    /** @var array<string, string> the bytes that were read since the last close, by id */
    private array $stored = [];
    /** The id whose bytes Symfony keeps for the next read. */
    private ?string $validated = null;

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
        $stored = $this->stored[(string)$id] ?? $this->doRead((string)$id);
        return $this->store instanceof SessionPair && $stored !== ''
            ? $this->store->renew((string)$id, $stored)
            : $this->write((string)$id, $stored);
    }

    public function close(): bool
    {
        $this->stored = [];
        return parent::close();
    }

    /** @mago-expect analysis:incompatible-parameter-name PHP's interface and Symfony's class differ in it */
    public function validateId(#[\SensitiveParameter] mixed $sessionId): bool
    {
        $exists = parent::validateId((string)$sessionId);
        $this->validated = (string)$sessionId;
        return $exists;
    }

    /**
     * After an unknown id, Symfony would not read the new one. The lock and the user would then go to the unknown id.
     *
     * @mago-expect analysis:incompatible-parameter-name PHP's interface and Symfony's class differ in it
     */
    public function read(#[\SensitiveParameter] mixed $sessionId): string
    {
        if ($this->validated !== null && $this->validated !== $sessionId) {
            // Uses the kept bytes up.
            parent::read($this->validated);
        }
        $this->validated = null;
        return $this->stored[(string)$sessionId] = parent::read((string)$sessionId);
    }

    /** @throws \RuntimeException if the read fails. With an empty result, the visitor would get a new session */
    protected function doRead(#[\SensitiveParameter] string $sessionId): string
    {
        $data = $this->store->read($sessionId);
        if ($data === false) {
            throw new \RuntimeException("Cannot read the session: see PHP's warning.");
        }
        return $data;
    }

    protected function doDestroy(#[\SensitiveParameter] string $sessionId): bool
    {
        // For a session that was never stored, the old handler would delete a cookie that the visitor does not have.
        $isEmpty = ($this->stored[$sessionId] ?? null) === '';
        return $this->store instanceof SessionPair && $isEmpty || parent::doDestroy($sessionId);
    }
}
