/**
 * The order of an admin's commands does not change who can connect to what, or which names count.
 * A command may be refused until another one has run, but must then change nothing.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { formatPublication } from '../../../features/publications/publication.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { fc } from '../../support/fast-check.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { CommandNetwork, MACHINES } from './command-order/command-network.ts';

/** Commands of every kind, chosen to share their names, hosts and ports. */
const COMMANDS = [
  'allow web home:443',
  'allow cabin home:80',
  'allow 203.0.113.0/24 home',
  'allow nobody db',
  'allow api.shop.weave.local app:443',
  'allow web nas:80',
  'grant server web',
  'grant cabin app',
  'route 192.168.1.0/24 cabin',
  'route 192.168.1.0/24 server',
  'publish server:80 home:80',
  'publish server:8080 home:80',
  'publish server:443 db:443',
  'publish server:8443 app:80',
  'compose server',
];
/** A rule adds no grant that this one covers, so its removal has a test of its own. */
const WILDCARD = 'grant server *';
const CLIENT = '198.51.100.7';

const undo = (command: string): string => command.replace(' ', ' --remove ');

async function createNetwork(...commands: readonly string[]): Promise<CommandNetwork> {
  const network = new CommandNetwork();
  for (const command of commands) await network.run(command);
  return network;
}

/** Runs commands as a user does, who repeats the refused ones at the end. */
async function outcomeOf(commands: readonly string[]) {
  using network = new CommandNetwork();
  const succeeds = async (command: string): Promise<boolean> => {
    const before = [...network.members.store.policies.values()];
    try {
      await network.run(command);
      return true;
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      assert.deepEqual([...network.members.store.policies.values()], before, command);
      return false;
    }
  };
  const refused: string[] = [];
  for (const command of commands) {
    // A user does not repeat a command that they have since undone.
    if (refused.some((each) => undo(each) === command))
      refused.splice(refused.map(undo).indexOf(command), 1);
    else if (!(await succeeds(command))) refused.push(command);
  }
  for (const command of refused) await succeeds(command);
  return network.observe();
}

async function assertSameOutcome(...orders: readonly (readonly string[])[]): Promise<void> {
  const [first = [], ...others] = orders;
  const expected = await outcomeOf(first);
  for (const other of others) {
    const actual = await outcomeOf(other);
    const text = `${first.join('; ')}\n${JSON.stringify(expected)}\n${other.join('; ')}\n${JSON.stringify(actual)}`;
    assert.deepEqual(actual, expected, text);
  }
}

const PAIRS = COMMANDS.flatMap((a, at) => COMMANDS.slice(at + 1).map((b) => [a, b] as const));

test('the outcome shows the effect of every command, or of its removal', async () => {
  const differs = async (before: readonly string[], line: string): Promise<boolean> =>
    !isDeepStrictEqual(await outcomeOf(before), await outcomeOf([...before, line]));
  const isVisible = async (command: string): Promise<boolean> => {
    for (const other of [...COMMANDS, 'allow app db']) {
      if (await differs([other], command)) return true;
      if (await differs([other, command], undo(command))) return true;
    }
    return false;
  };
  for (const command of COMMANDS) assert.ok(await isVisible(command), command);
});

test('two commands have the same outcome in both orders', async () => {
  for (const [a, b] of [...PAIRS, ...COMMANDS.map((each) => [each, WILDCARD] as const)])
    await assertSameOutcome([a, b], [b, a]);
});

test('a command has the same outcome before, between and after another and its removal', async () => {
  for (const [a, b] of PAIRS.flatMap(([x, y]) => [[x, y] as const, [y, x] as const]))
    await assertSameOutcome([b, a, undo(a)], [a, b, undo(a)], [a, undo(a), b]);
});

test('two removals have the same outcome in both orders', async () => {
  for (const [a, b] of PAIRS)
    await assertSameOutcome([a, b, undo(a), undo(b)], [a, b, undo(b), undo(a)]);
});

test('many commands and removals have the same outcome in any order', async () => {
  const position = fc.nat(1000);
  const places = fc.tuple(position, position);
  const step = fc.record({
    command: fc.constantFrom(...COMMANDS),
    isUndone: fc.boolean(),
    places: fc.tuple(places, places),
  });
  const steps = fc.uniqueArray(step, {
    selector: ({ command }) => command,
    minLength: 3,
    maxLength: 8,
  });
  const property = fc.asyncProperty(steps, (all) => {
    const arrange = (order: 0 | 1): string[] =>
      all
        .flatMap(({ command, isUndone, places: { [order]: both } }) => [
          { line: command, at: Math.min(...both) },
          ...(isUndone ? [{ line: undo(command), at: Math.max(...both) }] : []),
        ])
        .sort((a, b) => a.at - b.at)
        .map(({ line }) => line);
    return assertSameOutcome(arrange(0), arrange(1));
  });
  await fc.assert(property, { numRuns: searchSize(60, 3000) });
});

test('a published port admits only public clients to a target of rules', async () => {
  const network = await createNetwork('publish server:80 home:80', 'allow web home:22');
  assert.deepEqual(network.judgePublications(), { 80: 'open' });
  assert.equal(network.allows(CLIENT, 'home', 80), true);
  assert.equal(network.allows(CLIENT, 'home', 81), false);
  for (const from of ['web', 'cabin', 'nas']) assert.equal(network.allows(from, 'home', 80), false);
});

test('a rule for one port of a published range leaves the others open', async () => {
  const network = await createNetwork('publish server:80-82 home:80-82', 'allow web home:81');
  assert.deepEqual(
    [80, 81, 82].map((port) => network.allows(CLIENT, 'home', port)),
    [true, false, true],
  );
  assert.deepEqual(network.judgePublications(), { 80: 'narrowed' });
});

test("a host's tables ignore the publications of other hosts, which choose their own addresses", async () => {
  const { enforcement } = await createNetwork(
    'publish server:80 cabin:80',
    'publish server:81 db:81',
  );
  const { targets } = enforcement.names.enforced.published;
  assert.deepEqual(
    targets.map(({ address }) => address),
    [MACHINES['db']?.[0]],
  );
});

test("a rule grants a placed service's name before it runs, but no withdrawn name", async () => {
  const grant = 'grant server web';
  const network = await createNetwork(
    'compose server',
    grant,
    undo(grant),
    'allow api.shop.weave.local web',
  );
  const { names } = network.observe();
  assert.deepEqual([names.includes('api.shop'), names.includes('web')], [true, false]);
});

test('the withdrawal of a wildcard also ends the names that rules have used under it', async () => {
  const { names } = await outcomeOf([WILDCARD, 'allow web db', undo(WILDCARD)]);
  assert.equal(names.includes('web'), false);
});

test('a target opens only if `nobody` is the last rule to be removed', async () => {
  const rules = ['allow web app', 'allow nobody app'];
  const isOpenAfter = async (removed: readonly string[]) =>
    (await createNetwork(...rules, ...removed.map(undo))).allows('home', 'app', 80);
  assert.deepEqual(
    [await isOpenAfter(rules), await isOpenAfter(rules.toReversed())],
    [true, false],
  );
});

/** Returns a network in which `server:80 home:80` is stored as the release e217e6c2e stored it. */
async function createEarlierNetwork(ruleTarget: string | undefined, ...rules: string[]) {
  const network = await createNetwork(...rules, 'publish server:80 home:80');
  const current = network.publications.list()[0] ?? assert.fail();
  const text = formatPublication({ ...current, admitsClients: false, ruleTarget }, network.members);
  network.publications.sign({ remove: [current.text], add: [text ?? assert.fail()] });
  return network;
}

test("an earlier release's closed port stays closed until it is published again", async () => {
  for (const ruleTarget of [undefined, 'home']) {
    const network = await createEarlierNetwork(ruleTarget, 'allow nobody home');
    assert.deepEqual(network.judgePublications(), { 80: 'closed' });
    await network.run('publish server:80 home:80');
    assert.deepEqual(network.judgePublications(), { 80: 'open' });
  }
});

test("an earlier release's rule ends with its publication, and yields to a user's", async () => {
  for (const command of ['publish --remove server:80', 'allow web home:80']) {
    const network = await createEarlierNetwork('home', 'allow any home:80');
    await network.run('publish server:80 home:80');
    assert.equal(network.allows('cabin', 'home', 80), true);
    await network.run(command);
    for (const from of ['cabin', CLIENT]) assert.equal(network.allows(from, 'home', 80), false);
  }
});
