/**
 * Drives headless Chromium over a pipe, using the Chrome DevTools Protocol.
 * Source: https://chromedevtools.github.io/devtools-protocol/
 */

import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import type { Readable, Writable } from 'node:stream';
import type { TestContext } from 'node:test';
import { assertDeclared } from '../../runner/declarations.js';
import { waitFor } from '../wait.js';

const REPLY_TIMEOUT_MS = 60_000;

interface Reply {
  readonly id?: number;
  readonly method?: string;
  readonly params?: Readonly<Record<string, unknown>>;
  readonly result?: Readonly<Record<string, unknown>>;
  readonly error?: { readonly message: string };
}

/** Returns the name of an installed browser. Skips the test and returns null if there is none. */
export function requireBrowser(t: TestContext): string | null {
  assertDeclared('chromium');
  const found = ['chromium', 'chromium-browser', 'google-chrome'].find(
    (name) => spawnSync('sh', ['-c', `command -v ${name}`]).status === 0,
  );
  if (found === undefined) t.skip('needs a browser: apt install chromium');
  return found ?? null;
}

export interface View {
  readonly width: number;
  readonly height: number;
  readonly scheme: 'light' | 'dark';
}

export class Browser {
  /** Uncaught exceptions and browser log entries, including Content Security Policy violations. */
  readonly errors: string[] = [];
  readonly #process: ChildProcess;
  readonly #waiting = new Map<number, (reply: Reply) => void>();
  readonly #profile: string;
  #session: string | null = null;
  #next = 1;

  private constructor(argv: readonly string[], profile: string) {
    const [program = '', ...args] = argv;
    this.#profile = profile;
    const stdio = ['ignore', 'ignore', 'ignore', 'pipe', 'pipe'] as const;
    this.#process = spawn(program, args, { stdio: [...stdio] });
    let text = '';
    (this.#process.stdio[4] as Readable).setEncoding('utf8').on('data', (chunk: string) => {
      const parts = (text + chunk).split('\0');
      text = parts.pop() ?? '';
      for (const part of parts) this.#handle(JSON.parse(part) as Reply);
    });
  }

  /**
   * Opens the URL in a new browser, in the given network namespace or, if null, the current one.
   */
  static async open(
    t: TestContext,
    program: string,
    netns: string | null,
    url: string,
  ): Promise<Browser> {
    const profile = mkdtempSync(join(tmpdir(), 'browser-'));
    const within = netns === null ? [] : ['ip', 'netns', 'exec', netns];
    const browser = new Browser(
      [
        ...[...within, program, '--headless=new', '--remote-debugging-pipe', '--no-sandbox'],
        ...['--disable-gpu', '--disable-dev-shm-usage', '--no-first-run', '--no-proxy-server'],
        ...[`--user-data-dir=${profile}`, '--hide-scrollbars', 'about:blank'],
      ],
      profile,
    );
    t.after(() => browser.close());
    const { targetInfos } = await browser.#call('Target.getTargets');
    const page = (targetInfos as { type: string; targetId: string }[]).find(
      ({ type }) => type === 'page',
    );
    const { targetId = '' } = page ?? {};
    const attached = await browser.#call('Target.attachToTarget', { targetId, flatten: true });
    browser.#session = attached['sessionId'] as string;
    for (const domain of ['Page', 'Runtime', 'Log']) await browser.#call(`${domain}.enable`);
    await browser.#call('Page.navigate', { url });
    return browser;
  }

  /** Evaluates a JavaScript expression in the page and returns its value. */
  async evaluate<T>(expression: string): Promise<T> {
    const reply = await this.#call('Runtime.evaluate', { expression, returnByValue: true });
    const { value } = reply['result'] as { value: T };
    return value;
  }

  async waitFor(what: string, expression: string): Promise<void> {
    await waitFor(what, 30_000, () => this.evaluate<boolean>(`Boolean(${expression})`));
  }

  async press(key: string): Promise<void> {
    // Enter only activates a button if the key event includes text.
    const typed = key === 'Enter' ? '\r' : key.length === 1 ? key : null;
    const text = typed === null ? {} : { text: typed };
    await this.#call('Input.dispatchKeyEvent', { type: 'keyDown', key, ...text });
    await this.#call('Input.dispatchKeyEvent', { type: 'keyUp', key });
  }

  async view({ width, height, scheme }: View): Promise<void> {
    const metrics = { width, height, deviceScaleFactor: 1, mobile: width < 600 };
    await this.#call('Emulation.setDeviceMetricsOverride', metrics);
    const features = [{ name: 'prefers-color-scheme', value: scheme }];
    await this.#call('Emulation.setEmulatedMedia', { features });
  }

  /**
   * Saves a screenshot. The file extension selects the format: `png`, or `webp` for a third of the
   * size.
   */
  async screenshot(path: string): Promise<void> {
    const format = extname(path).slice(1);
    const { data } = await this.#call('Page.captureScreenshot', { format, quality: 85 });
    writeFileSync(path, Buffer.from(data as string, 'base64'));
  }

  async close(): Promise<void> {
    const ended = new Promise((resolve) => this.#process.once('exit', resolve));
    if (this.#process.exitCode === null) this.#process.kill('SIGKILL');
    await ended;
    try {
      rmSync(this.#profile, { recursive: true, force: true, maxRetries: 10 });
    } catch {
      // Browser subprocesses may still be writing to the profile. The test runner removes it later.
    }
  }

  #handle({ id, method, params, ...reply }: Reply): void {
    if (id !== undefined) this.#waiting.get(id)?.(reply);
    const isError = method === 'Runtime.exceptionThrown' || method === 'Log.entryAdded';
    if (isError) this.errors.push(JSON.stringify(params));
  }

  #call(
    method: string,
    params: Readonly<Record<string, unknown>> = {},
  ): Promise<Readonly<Record<string, unknown>>> {
    const id = this.#next++;
    const session = this.#session === null ? {} : { sessionId: this.#session };
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error(`${method}: no response`)), REPLY_TIMEOUT_MS);
      this.#waiting.set(id, ({ result = {}, error }) => {
        clearTimeout(timer);
        this.#waiting.delete(id);
        if (error === undefined) resolve(result);
        else reject(new Error(`${method}: ${error.message}`));
      });
      const text = JSON.stringify({ id, method, params, ...session });
      (this.#process.stdio[3] as Writable).write(`${text}\0`);
    });
  }
}
