/** Runs one test file with Node's test runner, and collects its results. */
import { Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { run } from 'node:test';
import { spec, type TestEvent } from 'node:test/reporters';
import { inspect } from 'node:util';
import { setCertificatesAside } from '../support/outer-network.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { THOROUGH_VARIABLE } from '../support/thoroughness.ts';
import { COMPILE_CACHE } from '../support/tool-cache.ts';
import { ISOLATED_VARIABLE, PRELOAD_OPTION, RUNNER_MESSAGE } from './preload-protocol.ts';

/** Maximum number of characters of a failure's message that the summary repeats. */
const MAX_ERROR_LENGTH = 600;

export interface FileResult {
  /** Unix time in milliseconds. */
  readonly startedAtMs: number;
  seconds: number;
  /** The CPU time of the test process and of the child processes that it waited for. */
  cpuSeconds: number;
  passed: number;
  /** The titles of the failed tests, without parents that failed only because of a subtest. */
  readonly failed: string[];
  /** One line about each failure. */
  readonly errors: string[];
  /** The reason for each skipped test. */
  readonly skipped: string[];
  /** Whether the test process had an uncaught error, died or exceeded its time limit. */
  hasCrashed: boolean;
  /** Whether a failure or a line of stderr was marked with `SAFETY_VIOLATION`. */
  hasViolation: boolean;
  /** Whether an assertion failed, as opposed to a command or a wait. */
  hasFailedAssertion: boolean;
  /** The facts that the test passed to `reportEvidence`. */
  readonly evidence: string[];
  /** The project's files that the test process read; see `traceReads`. */
  readonly reads: string[];
  /** The output of Node's `spec` reporter. */
  output: string;
}

/** Returns the timeout for a test file, in minutes. */
function minutesFor(file: string): number {
  if (process.env[THOROUGH_VARIABLE] !== undefined) return 180;
  if (file.endsWith('/cluster/upstream.test.ts')) return 170;
  if (/\/(newcomer|policy-conformance)\.test\.ts$/.test(file)) return 90;
  // This file also builds the container image.
  if (file.endsWith('/home-and-cloud.test.ts')) return 45;
  if (/\/test\/(chaos|fuzz)\//.test(file)) return 90;
  // Each of these files boots several machines, and five of them share two cores.
  return /\/test\/(boot|arm64)\//.test(file) ? 45 : 20;
}

/** Matches one of the totals that Node prints at the end of a run. */
const TOTAL = /^(tests|suites|pass|fail|cancelled|skipped|todo|duration_ms) [\d.]+$/;

const running = new Set<AbortController>();

/** Makes every test process isolate itself, and stop if this process exits. Call it once. */
export function prepareTestProcesses(): void {
  setCertificatesAside();
  delete process.env[ISOLATED_VARIABLE];
  process.env['NODE_OPTIONS'] = `${process.env['NODE_OPTIONS'] ?? ''} ${PRELOAD_OPTION}`;
  process.env['NODE_COMPILE_CACHE'] ??= COMPILE_CACHE;
  // Every call of `run` adds listeners to the process.
  process.setMaxListeners(0);
  process.on('exit', () => {
    for (const controller of running) controller.abort();
  });
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) {
    process.on(signal, () => process.exit(1));
  }
}

/** @param onFailure Receives the result so far whenever a test fails. */
export async function runTestFile(
  file: string,
  argv: readonly string[] = [],
  onFailure?: (partial: FileResult) => void,
): Promise<FileResult> {
  const startedMs = performance.now();
  const result: FileResult = {
    ...{ startedAtMs: Date.now(), seconds: 0, cpuSeconds: 0, passed: 0 },
    ...{ hasCrashed: false, hasViolation: false, hasFailedAssertion: false },
    ...{ failed: [], errors: [], skipped: [], evidence: [], reads: [], output: '' },
  };
  const controller = new AbortController();
  const minutes = minutesFor(file);
  const deadline = setTimeout(() => controller.abort(), minutes * 60_000);
  running.add(controller);
  const shown: TestEvent[] = [];
  let hasEnded = false;
  for await (const event of run({ files: [file], argv, signal: controller.signal })) {
    hasEnded ||=
      event.type === 'test:stderr' && RUNNER_MESSAGE.exec(event.data.message)?.[1] === 'end';
    if (tally(result, event, file)) shown.push(event);
    if (event.type === 'test:fail') onFailure?.(result);
  }
  running.delete(controller);
  clearTimeout(deadline);
  result.hasCrashed ||= !hasEnded;
  if (controller.signal.aborted) result.failed.push(`${file} took over ${minutes} minutes`);
  else if (!hasEnded) result.failed.push(`${file} exited before its end`);
  else if (result.passed + result.failed.length + result.skipped.length === 0) {
    result.failed.push(`${file} reported no tests`);
  }
  result.seconds = (performance.now() - startedMs) / 1000;
  result.output = await text(Readable.from(shown).compose(new spec()));
  return result;
}

/** Adds an event to the result. Returns false if the event is of no interest to a reader. */
function tally(result: FileResult, event: TestEvent, file: string): boolean {
  if (event.type === 'test:stderr') {
    const [, kind, value = ''] = RUNNER_MESSAGE.exec(event.data.message) ?? [];
    if (kind === 'cpu') result.cpuSeconds = Number(value);
    result.hasViolation ||= event.data.message.includes(SAFETY_VIOLATION);
    if (kind === 'evidence' && !result.evidence.includes(value)) result.evidence.push(value);
    if (kind === 'read') result.reads.push(value);
    return kind === undefined;
  }
  if (event.type === 'test:fail') {
    const { name, details } = event.data;
    const failureType = Reflect.get(details.error, 'failureType');
    const isParent = failureType === 'subtestsFailed';
    result.hasCrashed ||= ['uncaughtException', 'unhandledRejection'].includes(failureType);
    result.hasViolation ||= inspect(details.error, { depth: null }).includes(SAFETY_VIOLATION);
    if (!isParent || result.failed.length === 0) result.failed.push(name);
    result.hasFailedAssertion ||= isAssertion(details.error);
    if (!isParent) result.errors.push(summariseError(details.error));
  } else if (event.type === 'test:pass') {
    const { name, details } = event.data;
    const skip = event.data.skip ?? event.data.todo;
    if (skip !== undefined) result.skipped.push(skip === true ? 'no reason given' : `${skip}`);
    // Node reports a file without tests as one test that passed.
    else if (details.type !== 'suite' && name !== file) result.passed += 1;
  }
  return event.type !== 'test:diagnostic' || !TOTAL.test(event.data.message);
}

/** Reports whether an error, or one of its causes, comes from `node:assert`. */
function isAssertion(error: unknown): boolean {
  if (!(error instanceof Error)) return false;
  return Reflect.get(error, 'code') === 'ERR_ASSERTION' || isAssertion(error.cause);
}

/** Returns the start of a failure's message, and its place in the test file. */
function summariseError({ message, cause }: Error): string {
  const stack = cause instanceof Error ? (cause.stack ?? '') : '';
  const [place = 'an unknown place'] = /[\w-]+\.test\.ts:\d+/.exec(stack) ?? [];
  return `at ${place}: ${message.replace(/\s+/g, ' ').slice(0, MAX_ERROR_LENGTH)}`;
}
