<?php

// Creates a shop with one customer, and ten categories of twelve products.

declare(strict_types=1);

namespace Bench\Sites;

use Illuminate\Foundation\Application;
use Illuminate\Support\Facades\DB;

require __DIR__ . '/app.php';
kernel()->bootstrap();
// Laravel's handler would end a failed script with status 0.
restore_exception_handler();

DB::statement('CREATE TABLE users (id SERIAL, name TEXT)');
DB::statement('CREATE TABLE products (id SERIAL, category INT, name TEXT, summary TEXT, cents INT, KEY (category))');
DB::table('users')->insert(['name' => 'Ada']);
DB::table('products')->insert(array_map(static fn(int $id): array => [
    'category' => intdiv($id + 11, 12),
    'name' => "Product $id",
    'summary' => str_repeat("This is what product $id is good for. ", 5),
    'cents' => 100 * $id + 99,
], range(1, 120)));
file_put_contents(base_path('title'), 'Laravel ' . Application::VERSION);
