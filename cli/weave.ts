#!/usr/bin/env node
/** Entry point of the `weave` command. See README.md in this directory. */
import { hideSecretsInProcessArguments } from './io/hide-arguments.js';

hideSecretsInProcessArguments();
// Import the rest only after hiding the arguments, because loading can take a few hundred
// milliseconds.
await import('./main.js');
