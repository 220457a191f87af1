/**
 * Decides whether a test's routers tune V8 for a small footprint, as they do in production (see
 * router/process/memory-settings.ts). The tuning saves 20 MB, but causes a third of the CPU time of
 * a router that lives for only seconds, and CI starts hundreds of those.
 */
import { relative } from 'node:path';
import { readDeclarations } from '../../runner/declarations.ts';
import { TESTS } from '../../runner/test-names.ts';
import { THOROUGH_VARIABLE } from '../thoroughness.ts';

/** Matches the files that test the process, the data plane, memory use or behaviour under load. */
const NEEDS_TUNING =
  /^e2e\/(router\/|overlay\/|mesh\/hostile(-peer)?$|host\/floods$|rules\/gate-load$)/;

/** Ignores the router's V8 flags, except the one without which V8 would reject the code cache. */
const IGNORE_FLAGS = `const v8 = process.getBuiltinModule('node:v8'), set = v8.setFlagsFromString;
v8.setFlagsFromString = (flag) => { if (flag.endsWith('compilation-cache')) set(flag); };`;

const testName = /^(e2e\/.+)\.test\.ts$/.exec(relative(TESTS, process.argv[1] ?? ''))?.[1];

/** Whether the routers of the running file are tuned. Only files of the `ci` suite go without. */
export const IS_MEMORY_TUNED =
  testName === undefined ||
  NEEDS_TUNING.test(testName) ||
  readDeclarations(testName).suite !== 'ci' ||
  process.env[THOROUGH_VARIABLE] !== undefined;

/** The environment that gives a router the running file's choice. */
export const MEMORY_TUNING_ENV: Readonly<Record<string, string>> = IS_MEMORY_TUNED
  ? {}
  : { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(IGNORE_FLAGS)}` };
