<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Illuminate\Cache\ArrayStore;

/**
 * A `pull()` that gives a value to one caller. Laravel's own reads and deletes in separate steps.
 *
 * @internal
 */
trait Pulls
{
    public function pull($key, $default = null)
    {
        if (!$this->store instanceof Store || is_array($key)) {
            return parent::pull($key, $default);
        }
        $name = (string)$this->itemKey($key instanceof \UnitEnum ? $key->value ?? $key->name : $key);
        $value = $this->store->take($name);
        // Laravel pulls from a store with only this value. That fires its events, and resolves the default.
        $taken = clone $this;
        $taken->store = new ArrayStore();
        $value === null || $taken->store->forever($name, $value);
        return $taken->pull($key, $default);
    }
}
