/**
 * Manages the network namespaces and processes of one test, and removes them when it ends.
 * Namespace names start with `wt<pid>-`, so that the next run can clean up after a crash.
 */
import { spawn } from 'node:child_process';
import {
  closeSync,
  existsSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import type { TestContext } from 'node:test';
import { withRouteNetlink } from '../../../lib/sys/netlink/rtnetlink.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { type RunOptions, type RunResult, run, runSync } from '../shell.ts';
import { CRASH_SIGNALS, reportCrash, reportLoggedCrashes } from './crashes.ts';
import { INHERITED_SYSCTLS, setSysctls } from './stock-sysctls.ts';

const NETNS_FOLDER = '/run/netns';
const LEFTOVER = /^wt(\d+)-/;
/** Lines of each log shown when a test fails. */
const LOG_TAIL_LINES = 60;

/** Labs that still need to be closed if the process crashes or receives a signal. */
const openLabs = new Set<Lab>();
let exitHandlersSet = false;

function setExitHandlers(): void {
  if (exitHandlersSet) return;
  exitHandlersSet = true;
  process.on('exit', () => {
    for (const lab of openLabs) lab.close();
  });
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) {
    process.once(signal, () => process.exit(1));
  }
}

/**
 * Test directories that don't use DNS. The DNS server adds about 20% to a router's startup time.
 */
const WITHOUT_NAMES = ['ipam', 'mesh', 'npc', 'overlay'];
/** Name of the directory that contains the running test file. */
const TESTED = basename(dirname(process.argv[1] ?? ''));

export interface BackgroundProcess {
  readonly pid: number;
  readonly logPath: string;
  /** Resolves with the exit code, or null for a signal. */
  readonly ended: Promise<number | null>;
  running(): boolean;
  kill(signal: NodeJS.Signals): void;
}

interface StartOptions {
  readonly label: string;
  readonly cwd?: string;
  readonly env?: Readonly<Record<string, string>>;
  /** Whether the process is a router, whose death by one of CRASH_SIGNALS fails the test file. */
  readonly isRouter?: boolean;
}

export class Lab {
  /** Prefix of all namespace names in this lab. */
  readonly prefix: string;
  /** Temporary directory that is removed when the lab closes. */
  readonly folder: string;
  /**
   * Whether routers use the kernel data path. If so, a password is ignored unless the test
   * also sets `--trusted-subnets`.
   */
  kernelForwards = false;
  /** Whether routers run their DNS server. */
  hasDns = !WITHOUT_NAMES.includes(TESTED);
  /** Whether every `weave` command runs as a separate process. */
  readonly startsCommands = TESTED === 'router';
  readonly #netns: string[] = [];
  readonly #processes = new Set<BackgroundProcess>();
  readonly #logs: string[] = [];
  readonly #watchedLogs: string[] = [];
  readonly #undo: (() => void)[] = [];
  static #count = 0;

  constructor() {
    setExitHandlers();
    sweepLeftovers();
    Lab.#count += 1;
    // The counter distinguishes labs within one process.
    this.prefix = `wt${process.pid}-${Lab.#count}`;
    this.folder = mkdtempSync(join(tmpdir(), 'lab-'));
    openLabs.add(this);
  }

  /** Creates a lab that is closed when the test ends. */
  static forTest(t: TestContext): Lab {
    const lab = new Lab();
    t.after(() => lab.close());
    return lab;
  }

  /** Runs a test body. If it fails, prints the tail of every log and rethrows the error. */
  async withLogsOnFailure(t: TestContext, body: () => Promise<void>): Promise<void> {
    try {
      await body();
    } catch (error) {
      for (const log of this.#logs) {
        if (!existsSync(log)) continue;
        const lines = readFileSync(log, 'utf8').trimEnd().split('\n');
        t.diagnostic(`--- ${log}\n${lines.slice(-LOG_TAIL_LINES).join('\n')}`);
      }
      throw error;
    }
  }

  /** Creates a network namespace with loopback up, and returns its full name. */
  addNetns(label: string): string {
    const name = `${this.prefix}-${label}`;
    this.#netns.push(name);
    runSync(['ip', 'netns', 'add', name]);
    // The rest is done in this process, because forking it is most of a namespace's cost.
    withNetns(join(NETNS_FOLDER, name), () =>
      withRouteNetlink((netlink) => netlink.setUp(netlink.link('lo').index)),
    );
    // Disable DAD, which delays new IPv6 addresses by a second, and ignore router advertisements.
    const ipv6 = { 'net/ipv6/conf/default/accept_dad': '0', 'net/ipv6/conf/all/accept_ra': '0' };
    setSysctls(name, { ...INHERITED_SYSCTLS, ...ipv6 });
    return name;
  }

  /** Runs a batch of `ip` commands in a namespace. Omit the leading `ip` from each command. */
  ip(netns: string, commands: readonly string[]): void {
    runSync(['ip', '-n', netns, '-batch', '-'], `${commands.join('\n')}\n`);
  }

  /** Applies an nftables script in a namespace as a single transaction. */
  nft(netns: string, ruleset: string): void {
    runSync(['ip', 'netns', 'exec', netns, 'nft', '-f', '-'], ruleset);
  }

  sysctl(netns: string, key: string, value: string): void {
    runSync(['ip', 'netns', 'exec', netns, 'tee', `/proc/sys/${key}`], value);
  }

  /** Connects two namespaces with a veth pair and brings both ends up. */
  addVethPair(
    a: { netns: string; device: string },
    b: { netns: string; device: string },
    mtu: number,
  ): void {
    this.ip(a.netns, [
      `link add ${a.device} mtu ${mtu} type veth peer name ${b.device} mtu ${mtu} netns ${b.netns}`,
      `link set ${a.device} up`,
    ]);
    this.ip(b.netns, [`link set ${b.device} up`]);
  }

  /** Runs a command in a namespace and waits for it to exit. */
  exec(netns: string, argv: readonly string[], options: RunOptions = {}): Promise<RunResult> {
    return run(['ip', 'netns', 'exec', netns, ...argv], options);
  }

  /** Starts a background process in a namespace. The process is killed when the lab closes. */
  start(netns: string, argv: readonly string[], options: StartOptions): BackgroundProcess {
    const logPath = join(this.folder, `${options.label}.log`);
    if (!this.#logs.includes(logPath)) this.#logs.push(logPath);
    const log = openSync(logPath, 'a', 0o600);
    // `ip netns exec` execs the command, so the child's PID is the command's PID.
    const child = spawn('ip', ['netns', 'exec', netns, ...argv], {
      cwd: options.cwd ?? this.folder,
      env: { ...process.env, ...options.env },
      stdio: ['ignore', log, log],
    });
    closeSync(log);
    let running = true;
    const ended = new Promise<number | null>((resolve) => {
      child.once('exit', (code, signal) => {
        if (options.isRouter && CRASH_SIGNALS.includes(signal ?? ''))
          reportCrash(`${options.label} was ended by ${signal}`);
        running = false;
        resolve(code);
      });
      child.once('error', () => {
        running = false;
        resolve(127);
      });
    });
    const background: BackgroundProcess = {
      pid: child.pid ?? -1,
      logPath,
      ended,
      running: () => running,
      kill: (signal) => {
        if (running) child.kill(signal);
      },
    };
    this.#processes.add(background);
    return background;
  }

  /** Paths of all logs written so far. */
  logs(): readonly string[] {
    return this.#logs;
  }

  /** Adds a file or directory to the logs that are searched for crashes when the lab closes. */
  watchForCrashes(path: string): void {
    this.#watchedLogs.push(path);
  }

  /** Deletes a namespace before the lab closes, and kills all processes in it. */
  removeNetns(name: string): void {
    removeNetns(name);
  }

  /** Registers a cleanup function to run when the lab closes. */
  onClose(undo: () => void): void {
    this.#undo.push(undo);
  }

  /** Kills all processes and removes the lab's namespaces and files. Safe to call twice. */
  close(): void {
    if (!openLabs.delete(this)) return;
    reportLoggedCrashes([...this.#logs, ...this.#watchedLogs]);
    if (process.env['NODE_V8_COVERAGE'] !== undefined) stopGracefully([...this.#processes]);
    for (const process of this.#processes) process.kill('SIGKILL');
    for (const name of this.#netns) removeNetns(name);
    for (const undo of this.#undo) undo();
    rmSync(this.folder, { recursive: true, force: true });
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/**
 * Asks processes to exit, and blocks until they have or five seconds have passed. A router writes
 * its coverage data only when it exits normally.
 */
function stopGracefully(processes: readonly BackgroundProcess[]): void {
  const running = processes.filter((process) => process.running());
  for (const process of running) process.kill('SIGTERM');
  // The event loop is blocked, so a child that has exited stays a zombie.
  const hasExited = ({ pid }: BackgroundProcess): boolean =>
    readFileSync(`/proc/${pid}/stat`, 'utf8').includes(') Z ');
  const deadlineMs = performance.now() + 5000;
  while (!running.every(hasExited) && performance.now() < deadlineMs) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  }
}

function tryRun(argv: readonly string[]): string {
  try {
    return runSync(argv);
  } catch {
    return '';
  }
}

/** Deletes a namespace. Kills its processes first, because they would keep it alive. */
function removeNetns(name: string): void {
  for (const pid of tryRun(['ip', 'netns', 'pids', name]).split('\n')) {
    if (pid === '' || Number(pid) === process.pid) continue;
    try {
      process.kill(Number(pid), 'SIGKILL');
    } catch {
      // The process has already exited.
    }
  }
  tryRun(['ip', 'netns', 'del', name]);
}

/** Removes namespaces left behind by test processes that no longer exist. */
function sweepLeftovers(): void {
  if (!existsSync(NETNS_FOLDER)) return;
  for (const name of readdirSync(NETNS_FOLDER)) {
    const pid = LEFTOVER.exec(name)?.[1];
    if (pid !== undefined && !existsSync(`/proc/${pid}`)) removeNetns(name);
  }
}
