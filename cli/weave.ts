#!/usr/bin/env node
/** Entry point of the `weave` command. See README.md in this directory. */
import { runBundle } from '../lib/core/io/code-cache.ts';

// Setting the title replaces this process's own command line, which may contain a secret. Do that
// before loading the rest of the CLI, which can take a few hundred milliseconds.
process.title = 'weave';
runBundle(`${import.meta.dirname}/weave.bundle.js`);
