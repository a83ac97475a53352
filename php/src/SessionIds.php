<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * PHP 8.6 warns when it loads a session handler without these methods, and Laravel turns that into status 500.
 * The frameworks do not call them.
 *
 * @internal
 */
trait SessionIds
{
    abstract public function read(string $id): string|false;

    // phpcs:ignore PSR1.Methods.CamelCapsMethodName -- PHP has chosen the name.
    public function create_sid(): string
    {
        return session_create_id() ?: throw new \RuntimeException('PHP cannot create a session id.');
    }

    /** If the read fails, the visitor keeps the id. */
    public function validateId(string $id): bool
    {
        return $this->read($id) !== '';
    }
}
