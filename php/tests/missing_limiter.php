<?php
// A double of the exception that Laravel has since version 11.3.

declare(strict_types=1);

namespace Illuminate\Routing\Exceptions;

if (!class_exists(MissingRateLimiterException::class)) {
    class MissingRateLimiterException extends \Exception
    {
        public static function forLimiter(string $limiter): self
        {
            return new self("no $limiter");
        }
    }
}
