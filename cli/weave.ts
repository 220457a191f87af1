#!/usr/bin/env node
/** Entry point of the `weave` command. See README.md in this directory. */
import { runBundle } from '../lib/core/io/code-cache.js';
import { hideSecretsInProcessArguments } from './io/hide-secret-arguments.js';

hideSecretsInProcessArguments();
// Load the rest of the CLI only after secrets have been removed from the process list. Loading can
// take a few hundred milliseconds, during which other users could read the arguments.
runBundle(`${import.meta.dirname}/weave.bundle.js`);
