<?php

declare(strict_types=1);

namespace Bench\Sites;

use Illuminate\Database\Eloquent\Model;

final class Product extends Model
{
}
