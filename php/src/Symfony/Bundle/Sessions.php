<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony\Bundle;

use Ephpm\Kv\SessionPair;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\StrictSessionHandler;

/**
 * Chooses the session handler. That happens at run time, because php.ini and the environment differ between hosts.
 *
 * @internal
 */
final class Sessions
{
    /** The values of the option `session`. `old` is the handler that the application has without the bundle. */
    public const STORES = ['old', 'old+ephpm_kv', 'ephpm_kv+old', 'ephpm_kv'];
    private const SETTING = 'session.save_handler';

    /** @var array{?string, ?string} the save handler that this class has last selected, and the one before it */
    private static array $change = [null, null];

    /**
     * @param ?string $stores one of {@see STORES}. Null replaces only sessions in files
     * @param \Closure(): \SessionHandlerInterface $makeOld may connect to the old store
     * @throws \InvalidArgumentException for other stores, and for an old handler that cannot be paired
     * @throws \RuntimeException if PHP refuses the save handler, or the extension is too old for a pair
     */
    public static function handler(?string $stores, \Closure $makeOld): \SessionHandlerInterface
    {
        if ($stores !== null && !in_array($stores, self::STORES, true)) {
            $allowed = implode(', ', self::STORES);
            throw new \InvalidArgumentException("ephpm_kv.session must be one of $allowed, not \"$stores\".");
        }
        if ($stores === 'ephpm_kv') {
            return self::ours();
        }
        try {
            $old = $makeOld();
        } catch (\Exception $error) {
            if ($stores !== 'ephpm_kv+old') {
                throw $error;
            }
            SessionPair::report('old', $error->getMessage());
            return self::ours();
        }
        $native = self::nativeIn($old);
        if ($native !== null) {
            $name = self::nativeName();
            $stores ??= $name === 'files' && extension_loaded('ephpm_kv') ? 'ephpm_kv' : 'old';
            // A script reaches only one save handler of PHP, so the extension makes such a pair.
            $name = str_replace('old', $name, $stores);
            if (str_contains($name, 'ephpm_kv')) {
                self::select($name);
                return new SessionHandler($native);
            }
        }
        if ($stores === null || $stores === 'old') {
            return $old;
        }
        if (self::reachesNative($old)) {
            throw new \InvalidArgumentException(sprintf(
                'ephpm_kv.session cannot be "%s", because %s wraps a save handler of PHP. Set it to "old", '
                    . 'wrap a plain SessionHandler, and name both stores in session.save_handler.',
                $stores,
                get_debug_type($old),
            ));
        }
        // An earlier release would remove the mark of an ended session before the pair sees it.
        if (version_compare(phpversion('ephpm_kv') ?: '0.4', '0.4', '<')) {
            throw new \RuntimeException("ephpm_kv.session \"$stores\" needs the extension ephpm_kv 0.4 or later.");
        }
        self::select('ephpm_kv');
        $keyOf = static fn(string $id): string => 'session:{' . $id . '}';
        $oursIsPrimary = $stores === 'ephpm_kv+old';
        return new SessionHandler(new SessionPair(new \SessionHandler(), $old, $oursIsPrimary, $keyOf, locks: true));
    }

    /** The save handler of PHP that `$handler` wraps, if it wraps one. */
    private static function nativeIn(\SessionHandlerInterface $handler): ?\SessionHandler
    {
        if ($handler instanceof StrictSessionHandler) {
            $handler = (new \ReflectionProperty(StrictSessionHandler::class, 'handler'))->getValue($handler);
        }
        return $handler instanceof \SessionHandler ? $handler : null;
    }

    /**
     * Such a handler would call our store in place of the old one.
     *
     * @param list<object> $outer the handlers around it
     */
    private static function reachesNative(mixed $handler, array $outer = []): bool
    {
        if (!$handler instanceof \SessionHandlerInterface || in_array($handler, $outer, true)) {
            return false;
        }
        $reaches = static fn(mixed $inner): bool => self::reachesNative($inner, [...$outer, $handler]);
        return $handler instanceof \SessionHandler || array_filter(get_mangled_object_vars($handler), $reaches) !== [];
    }

    /** The save handler of php.ini, or the one that the old handler has chosen. */
    private static function nativeName(): string
    {
        /** @var array<string, array{global_value: string, local_value: string}> $settings */
        $settings = ini_get_all('session');
        ['global_value' => $configured, 'local_value' => $current] = $settings[self::SETTING];
        // An earlier kernel of this process may have changed the setting.
        [$selected, $before] = self::$change;
        return $current === 'user' || $current === $selected ? $before ?? $configured : $current;
    }

    private static function ours(): SessionHandler
    {
        self::select('ephpm_kv');
        return new SessionHandler(new \SessionHandler());
    }

    /** Makes `\SessionHandler` call this save handler. */
    private static function select(string $name): void
    {
        self::$change = [$name, self::nativeName()];
        // Symfony installs no handler then either.
        $isTooLate = headers_sent() || session_status() === PHP_SESSION_ACTIVE;
        if (!$isTooLate && ini_get(self::SETTING) !== $name && @ini_set(self::SETTING, $name) === false) {
            throw new \RuntimeException(
                "ephpm_kv.session needs session.save_handler=$name. PHP lacks it, or php_admin_value sets another.",
            );
        }
    }
}
