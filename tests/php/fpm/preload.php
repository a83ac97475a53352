<?php
// A preload script that increments a counter and defines a class.
ephpm_kv_incr('preload');

class Preloaded
{
    public static function count(): int
    {
        return ephpm_kv_incr('preload');
    }
}
