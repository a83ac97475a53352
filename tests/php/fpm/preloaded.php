<?php
// Calls the preloaded class.
echo Preloaded::count();
