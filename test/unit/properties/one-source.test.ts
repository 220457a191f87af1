/**
 * The "one source" property: what a command or report says equals what is enforced, published or
 * configured. It is checked for every view of the problems, and for every option in the router's
 * table.
 *
 * @suite ci
 */

import assert from 'node:assert/strict';
import { resolve } from 'node:path';
import { type TestContext, test } from 'node:test';
import { parseLaunchRequest } from '../../../cli/commands/launch.ts';
import { findDbPrefix } from '../../../cli/io/configured-db-prefix.ts';
import { usesHostConfigFile } from '../../../cli/io/launch-daemon.ts';
import { stripLaunchSettings } from '../../../cli/io/launch-settings.ts';
import {
  DEFAULT_CONFIG_PATH,
  DEFAULT_PASSWORD_PATH,
} from '../../../lib/api/host-resource-names.ts';
import { NETWORK_WIDE_OPTION_NAMES } from '../../../lib/api/join/join-endpoints.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import type { OptionSpec } from '../../../lib/core/option-spec.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import { buildDashboardOverview } from '../../../lib/health/build-overview.ts';
import { problemsOf } from '../../../lib/health/problem-list.ts';
import { COMMAND_LINE_ONLY_OPTIONS } from '../../../router/options/option-sources.ts';
import { optionSpecs } from '../../../router/options/option-table.ts';
import { parseStartupAction, type StartupAction } from '../../../router/options/router-config.ts';
import { registerDaemonMetrics } from '../../../router/report/metrics.ts';
import { findSources } from '../../../scripts/reference/sources.ts';
import { type SimulatedFaults, syntheticReport } from '../../support/browser/synthetic-network.ts';
import { scrapeReport } from '../../support/metrics.ts';
import { withProblems } from '../../support/problems.ts';
import { projectRoot } from '../../support/vectors.ts';
import { type CliFixture, fixture, setRouterPid } from '../cli/fixture.ts';

/** Runs a check for every case, and fails with the list of all cases that failed. */
async function checkAll<T>(cases: readonly T[], check: (item: T) => unknown): Promise<void> {
  const failures: string[] = [];
  for (const item of cases) {
    try {
      await check(item);
    } catch (error) {
      if (!(error instanceof assert.AssertionError)) throw error;
      failures.push(`${JSON.stringify(item)}: ${error.message.slice(0, 300)}`);
    }
  }
  assert.ok(cases.length > 0 && failures.length === 0, failures.join('\n'));
}

const output =
  (words: string, rows: number | null = null) =>
  async ({ host, weave }: CliFixture): Promise<string> => {
    host.rows = rows;
    return (await weave(words.split(' '))).stdout;
  };

/** Every view that shows the router's problems with their advice. */
const VIEWS: Readonly<Record<string, (cli: CliFixture) => Promise<string>>> = {
  'weave status on a terminal': output('status', 24),
  'weave status in a pipe': output('status'),
  'weave doctor': output('doctor'),
  'weave top': output('top'),
  'weave report': output('report'),
  'the dashboard': async ({ control }) =>
    JSON.stringify(buildDashboardOverview(fromServedReport(control.reporter.base), []).problems),
};

const NETWORKS: readonly SimulatedFaults[] = [
  {},
  { stopped: 2 },
  { lossy: 1 },
  { stopped: 1, lossy: 2, relayed: 3 },
];
const REPORTS = NETWORKS.flatMap((faults) => [0, 1, 3, 9].map((count) => ({ faults, count })));

function generateReport({ faults, count }: (typeof REPORTS)[number]) {
  const local = Array.from({ length: count }, (_, at) =>
    OPERATION_FAILED.create(`storage/${at}`, `failed to save file ${at}`, `free disk ${at}`),
  );
  return withProblems(syntheticReport(5, faults), local);
}

for (const [name, render] of Object.entries(VIEWS)) {
  test(`${name} shows each problem once with its advice, or says that there are more`, async (t) => {
    const cli = await fixture(t);
    await checkAll(REPORTS, async (input) => {
      cli.control.reporter.base = generateReport(input);
      const text = await render(cli);
      const problems = problemsOf(fromServedReport(cli.control.reporter.base));
      const isShown = ({ message }: Problem): boolean => text.includes(message);
      const shown = problems.filter(isShown);
      assert.deepEqual(shown, problems.slice(0, shown.length), 'a worse problem is missing');
      assert.equal(text.includes('more problems'), shown.length < problems.length, 'omissions');
      for (const { message, fix } of shown) {
        assert.equal(text.split(message).length, 2, `repeated: ${message}`);
        assert.ok(text.includes(fix?.text ?? ''), `no advice for: ${message}`);
      }
    });
  });
}

test('weave_problems counts the problems of the report', () =>
  checkAll(REPORTS, async (input) => {
    const report = generateReport(input);
    const text = await scrapeReport(fromServedReport(report), registerDaemonMetrics);
    const counted = [...text.matchAll(/^weave_problems\{code="(.*)",severity="(\w+)".*\} (\d+)/gm)];
    assert.deepEqual(
      counted.flatMap(([, code, level, n]) => new Array(Number(n)).fill(`${code} ${level}`)).sort(),
      problemsOf(fromServedReport(report))
        .map(({ code, severity }) => `${code} ${severity}`)
        .sort(),
    );
  }));

type Files = Readonly<Record<string, string>>;
type Environment = Readonly<Record<string, string>>;

function runWeaver(argv: readonly string[], files: Files, env: Environment = {}): StartupAction {
  const readFile = (path: string) => {
    const text = { '/p': 'the password in a file', ...files }[path];
    return text === undefined
      ? ({ ok: false, isMissing: true, text: 'no such file' } as const)
      : ({ ok: true, text, mode: 0o600 } as const);
  };
  return parseStartupAction({ argv, env, readFile, hostName: 'host1', version: '3' });
}

/** Returns what decides the behaviour of a router, or its error. */
function settingsOf(action: StartupAction): unknown {
  if (action.kind === 'exit') return action.stderr;
  const { options, password, config } = action.loaded;
  return { ...options, 'password-file': null, password, peers: config.peers };
}

/** Plans a launch as `weave launch` does, and returns the files from which the router starts. */
function launch(args: readonly string[], configText: string, given: Environment = {}) {
  const { options, password } = parseLaunchRequest(args, { env: given, socketOption: null });
  const { WEAVE_PASSWORD: _, ...env } = given;
  const action = runWeaver(
    ['--check-config', '--print-identity', ...options],
    { [DEFAULT_CONFIG_PATH]: configText },
    password === null ? env : { ...env, WEAVE_PASSWORD: password },
  );
  assert.ok(action.kind === 'print-identity', `refused: ${settingsOf(action)}`);
  const { text } = action.plan.configFile;
  const files = {
    [DEFAULT_CONFIG_PATH]: text,
    ...(password !== null && { [DEFAULT_PASSWORD_PATH]: password }),
  };
  return { files, text, inherited: action.plan.inheritedSettings };
}

/** Checks that the router of `weave launch ARGS` has the same settings as `weaver ARGS`. */
function assertLaunchAgrees(args: readonly string[], configText = '', env: Environment = {}): void {
  const direct = runWeaver(args, { [DEFAULT_CONFIG_PATH]: configText }, env);
  assert.notEqual(direct.kind, 'exit', `invalid case: ${settingsOf(direct)}`);
  const launched = runWeaver([], launch(args, configText, env).files);
  assert.deepEqual(settingsOf(launched), settingsOf(direct));
}

/** Candidate values. YAML would read those of the first line as numbers or other types. */
const VALUES = [
  ...['007', '1e3', '0x1F', '1.10', 'null', 'True', '', 'a: b #c', '2', '7', '1400', 'false'],
  ...['/p', '/run/a.sock', ':7000', '10.32.0.0/16', 'fd00:1::/64', '192.0.2.1', '5m', 'auto'],
  ...['82:00:00:00:00:01', 'observer', 'any', 'debug', 'json', 'multicast', 'off', 'a.lan'],
];
/** The options that need a cluster, or that are not saved by design. */
const isLasting = (name: string): boolean =>
  !(name in COMMAND_LINE_ONLY_OPTIONS) && !['resume', 'expect-npc'].includes(name);

const OPTIONS = Object.entries<OptionSpec>(optionSpecs).filter(([name]) => isLasting(name));

/** Every lasting option, with its default and the first few other values that the router takes. */
const SETTINGS = OPTIONS.flatMap(([name, spec]) => {
  const values: string[] = [];
  for (const value of new Set([spec.default, ...VALUES])) {
    const isValid = values.length < 7 && spec.schema.safeParse(value).success;
    if (isValid && runWeaver([`--${name}=${value}`], {}).kind === 'run') values.push(value);
  }
  return values.map((value) => ({ name, value }));
});

/** The ways to write a setting in the configuration file. */
const spellInYaml = ({ name, value }: (typeof SETTINGS)[number]): string[] =>
  [
    `${name}: ${value}\n`,
    `"${name}": '${value}' # a comment\n`,
    `${name}:\n  - '${value}'\n`,
    `{${name}: '${value}'}\n`,
  ].filter((text) => runWeaver([], { [DEFAULT_CONFIG_PATH]: text }).kind === 'run');

test('every option has a value to test', () =>
  checkAll(OPTIONS, ([name]) => assert.ok(SETTINGS.some((setting) => setting.name === name))));

test('weave launch starts the router that weaver would, for every option and spelling', () =>
  checkAll(SETTINGS, ({ name, value }) => {
    const { switch: isSwitch, envVariable }: OptionSpec = optionSpecs[name as 'port'];
    assertLaunchAgrees([`--${name}=${value}`]);
    assertLaunchAgrees(isSwitch ? [`--${name}`, 'peer'] : [`--${name}`, value, 'peer']);
    if (envVariable !== undefined) assertLaunchAgrees([], '', { [envVariable]: value });
  }));

test('weave launch chooses the password that weaver would, from any two sources', () => {
  const sources = [[], ['--password=given'], ['--password='], ['--password-file', '/p']];
  const environments = [{}, { WEAVE_PASSWORD: 'variable' }, { WEAVE_PASSWORD_FILE: '/p' }];
  const cases = sources.flatMap((first) =>
    sources.flatMap((second) => environments.map((env) => ({ args: [...first, ...second], env }))),
  );
  return checkAll(cases, ({ args, env }) => {
    for (const text of ['', 'password-file: /p\n', 'password-file:\n'])
      assertLaunchAgrees(args, text, env);
  });
});

test("weave launch and weave reset keep the meaning of the administrator's own settings", () =>
  checkAll(SETTINGS, (setting) => {
    const args = [setting.name === 'eager' ? '--conn-limit=9' : '--eager=9'];
    for (const text of spellInYaml(setting)) {
      assertLaunchAgrees(args, text);
      const [before, after] = [text, stripLaunchSettings(launch(args, text).text) ?? ''].map(
        (each) => settingsOf(runWeaver([], { [DEFAULT_CONFIG_PATH]: each })),
      );
      assert.deepEqual(after, before, `after a reset of ${text}`);
    }
  }));

test('weave launch replaces a setting that only looks like the given number', () =>
  assertLaunchAgrees(['--nickname=7'], 'nickname: 007\n'));

test('weave launch mentions every setting that only the configuration file has', () => {
  const isMentioned = ({ name }: (typeof SETTINGS)[number]): boolean =>
    name !== 'password-file' && !NETWORK_WIDE_OPTION_NAMES.some((shared) => shared === name);
  return checkAll(SETTINGS.filter(isMentioned), (setting) => {
    const { name, value } = setting;
    for (const text of spellInYaml(setting).slice(1))
      assert.deepEqual(launch([], text).inherited, [`${name}: ${value}`]);
    assert.deepEqual(launch([`--${name}=${value}`], '').inherited, []);
  });
});

test('weave launch says so whenever the configuration file disables encryption', () =>
  checkAll(['password-file: ""', 'password-file: ~', '"password-file": []'], (text) => {
    assert.deepEqual(launch([], text).inherited, ['no password, so traffic is not encrypted']);
    assert.deepEqual(launch(['--password='], text).inherited, []);
    assert.deepEqual(launch(['--password=new'], text).inherited, []);
  }));

test('weave reset and weave doctor look for the state files where the router keeps them', () => {
  const texts = SETTINGS.filter(({ name }) => name === 'db-prefix').flatMap(spellInYaml);
  return checkAll(['', ...texts], (text) => {
    const action = runWeaver([], { [DEFAULT_CONFIG_PATH]: text });
    assert.ok(action.kind === 'run');
    assert.equal(findDbPrefix(text), resolve('/', action.loaded.config.dbPrefix));
  });
});

/** Returns whether `weave launch` starts a router when one is already running. */
async function startsRouter(t: TestContext, args: readonly string[]): Promise<boolean> {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 42);
  assert.equal((await weave(['launch', ...args])).code, 0);
  return host.launches.length > 0;
}

test('weave launch reads its switches as the router does, in every spelling', (t) =>
  checkAll(['', '=true', '=T', '=1', '=false', '=0'], async (suffix) => {
    const isOn = runWeaver([`--check-config${suffix}`], {}).kind === 'exit';
    assert.equal(await startsRouter(t, [`--take-over${suffix}`]), isOn, 'take-over');
    assert.equal(await startsRouter(t, ['--take-over', `--check-config${suffix}`]), !isOn, 'check');
  }));

test('weave launch saves nothing if a variable or an option selects another configuration file', () => {
  for (const [argv, env] of [
    [['--config', '/other'], {}],
    [[], { WEAVE_CONFIG: '/other' }],
  ] as const) {
    const action = runWeaver(['--print-identity', ...argv], { '/other': '' }, env);
    assert.ok(action.kind === 'print-identity' && !usesHostConfigFile(action.plan));
  }
});

test('only one file parses the configuration file', () => {
  const parsers = findSources(projectRoot, /\)\('yaml'\)|^import [^t].*'yaml'/m).map(
    ({ path }) => path,
  );
  assert.deepEqual(parsers, ['lib/api/io/config-file.ts']);
});
