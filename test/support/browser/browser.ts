/** Starts the system's Chromium with Playwright, and checks pages with axe-core. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import axe from 'axe-core';
import { chromium, type Page } from 'playwright-core';
import { assertDeclared } from '../../runner/declarations.ts';
import { generousTimeoutMs } from '../wait.ts';

const TYPICAL_WAIT_MS = 30_000;

/** Returns the path of an installed browser. Skips the test and returns null if there is none. */
export function requireBrowser(t: TestContext): string | null {
  assertDeclared('chromium');
  const script = 'command -v chromium || command -v chromium-browser || command -v google-chrome';
  const path = spawnSync('sh', ['-c', script], { encoding: 'utf8' }).stdout.trim();
  if (path === '') t.skip('needs a browser: apt install chromium');
  return path || null;
}

/**
 * Opens an empty page in a new browser, in the given network namespace or else the current one.
 * `errors` collects uncaught exceptions and console errors and warnings, which include violations
 * of the content security policy.
 */
export async function openPage(
  t: TestContext,
  program: string,
  netns?: string,
): Promise<{ page: Page; errors: string[] }> {
  const browser = await chromium.launch({
    executablePath: netns === undefined ? program : writeNetnsLauncher(t, program, netns),
    args: ['--no-proxy-server'],
  });
  t.after(() => browser.close());
  const page = await browser.newPage();
  page.setDefaultTimeout(generousTimeoutMs(TYPICAL_WAIT_MS));
  const errors: string[] = [];
  page.on('pageerror', (error) => errors.push(String(error.stack)));
  page.on('console', (message) => {
    if (['error', 'warning'].includes(message.type())) errors.push(message.text());
  });
  return { page, errors };
}

/** Writes a script that runs `program` in a network namespace, and returns its path. */
function writeNetnsLauncher(t: TestContext, program: string, netns: string): string {
  const directory = mkdtempSync(join(tmpdir(), 'browser-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'chromium');
  writeFileSync(path, `#!/bin/sh\nexec ip netns exec ${netns} ${program} "$@"\n`, { mode: 0o755 });
  return path;
}

/** Fails if axe-core finds a serious or critical accessibility violation on the page. */
export async function assertAccessible(page: Page, what: string): Promise<void> {
  // A script element would violate the content security policy, but `evaluate` is exempt from it.
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(axe.source);
  const violations = await page.evaluate<axe.Result[]>(
    "axe.run({ resultTypes: ['violations'] }).then(({ violations }) => violations)",
  );
  const found = violations
    .filter(({ impact }) => impact === 'serious' || impact === 'critical')
    .flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`));
  assert.deepEqual(found, [], what);
}
