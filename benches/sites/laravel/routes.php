<?php

declare(strict_types=1);

namespace Bench\Sites;

use Closure;
use Illuminate\Auth\Middleware\Authenticate;
use Illuminate\Cookie\Middleware\EncryptCookies;
use Illuminate\Session\Middleware\StartSession;
use Illuminate\Support\Facades\Auth;
use Illuminate\Support\Facades\Cache;
use Illuminate\Support\Facades\Route;
use Illuminate\Support\Facades\Session;

function remember(string $key, Closure $query): mixed
{
    return Meter::inStore(static fn(): mixed => Cache::remember($key, 600, Meter::excluded($query)));
}

function products(int $category): mixed
{
    $query = static fn(): mixed => Product::query()->where('category', $category)->get();
    return remember("products:$category", $query);
}

function lowest_price(int $category): mixed
{
    $query = static fn(): mixed => Product::query()->where('category', $category)->toBase()->min('cents');
    return remember("lowest-price:$category", $query);
}

$web = [EncryptCookies::class, StartSession::class];

Route::get('/flush', static fn(): mixed => response('', Cache::flush() ? 200 : 500));

Route::get('/sign-in', static function (): void {
    Auth::loginUsingId(1);
})->middleware($web);

Route::get('/shop', static function (): mixed {
    // The page shows both counts, so a lost write makes it differ from the other sides' pages.
    Session::put('visits', (int) Session::get('visits') + 1);
    return view('shop', [
        'views' => Meter::inStore(static fn(): mixed => Cache::increment('views')),
        'prices' => array_map(lowest_price(...), range(1, 10)),
        'shelves' => array_map(products(...), [1, 5, 10]),
    ]);
})->middleware([...$web, Authenticate::class, TimedThrottle::class]);

Route::get('/api/categories/{id}', static fn(string $id): mixed => products((int) $id))
    ->middleware(TimedThrottle::class);
