#!/usr/bin/env node
/** Starts the router's bundle. The build writes this file to `dist/router/main.js`. */
import { runBundle } from '../lib/core/io/code-cache.ts';

runBundle(`${import.meta.dirname}/weaver.bundle.js`);
