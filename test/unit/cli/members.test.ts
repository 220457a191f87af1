/**
 * Tests `weave remove` and `weave password rotate`: host selection, confirmation prompts and
 * output.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import type { ChangeMembersReply } from '../../../api/members.js';
import type { ExtendedStatusReport, MembershipReport } from '../../../api/report.js';
import { EXIT_CODES } from '../../../cli/exit.js';
import { fixture } from './fixture.js';

const name = (index: number): string => `82:00:00:00:00:0${index}`;

const member = (
  index: number,
  letInBy: number | null = null,
): MembershipReport['Hosts'][number] => ({
  Peer: name(index),
  NickName: `host${index}`,
  Fingerprint: `key-${index}`,
  AdmittedBy: letInBy === null ? null : name(letInBy),
  NewSince: null,
  HasLeft: false,
});

/**
 * Creates a fixture with three members.
 * @param letInBy The index of the host that issued the third host's join token.
 */
async function network(t: TestContext, letInBy: number | null = null) {
  const made = await fixture(t);
  const { control } = made;
  const Members: MembershipReport = {
    Fingerprint: 'key-1',
    PasswordFile: '/p',
    Removed: [],
    Hosts: [member(1), member(2), member(3, letInBy)],
  };
  control.reporter.base = {
    ...control.reporter.base,
    WeaveNet: { Members } as unknown as ExtendedStatusReport,
  };
  return {
    ...made,
    asked: control.members.removed,
    answer: (next: Partial<ChangeMembersReply>) => {
      control.members.reply = { ...control.members.reply, ...next };
    },
  };
}

test('weave remove accepts a nickname, peer name or fingerprint and asks for confirmation', async (t) => {
  const { host, weave, asked, answer } = await network(t);
  const alone = await weave(['remove', 'host2']);
  assert.equal(alone.code, EXIT_CODES.failed);
  assert.match(alone.stderr, /add --yes/);
  host.consent = false;
  assert.match((await weave(['remove', 'host2'])).stderr, /nothing was changed/);
  assert.deepEqual(asked, []);
  host.consent = true;
  answer({ addresses: 1024 });
  const { code, stdout, stderr } = await weave(['remove', 'host2']);
  assert.equal(code, 0);
  assert.deepEqual(host.questions.slice(-1), ['Remove host2?']);
  assert.match(stderr, /Without a new join token, host2 cannot rejoin/);
  assert.equal(
    stdout,
    'Removed host2; both hosts have the new password.\n1024 addresses were reclaimed.\n',
  );
  await weave(['remove', '--yes', 'key-3', name(2), 'host3']);
  assert.deepEqual(asked, [[name(2)], [name(3), name(2)]]);
});

test('weave remove asks before keeping hosts that may have joined with stolen credentials', async (t) => {
  const { control, host, weave, asked } = await network(t, 2);
  const { Members } = control.reporter.base.WeaveNet as { Members: MembershipReport };
  const NewSince = new Date(2026, 1, 1, 21, 4).toISOString();
  const Hosts = [...Members.Hosts, { ...member(4), NewSince }];
  const WeaveNet = { Members: { ...Members, Hosts } } as unknown as ExtendedStatusReport;
  control.reporter.base = { ...control.reporter.base, WeaveNet };
  const unsure = await weave(['remove', '--yes', 'host2']);
  assert.equal(unsure.code, EXIT_CODES.failed);
  assert.match(
    unsure.stderr,
    /may have joined using credentials from host2: host3, host4 \(21:04\)\./,
  );
  assert.match(
    unsure.stderr,
    /nothing was changed: add --keep-new to keep these hosts, or name them as arguments/,
  );
  assert.deepEqual(asked, []);
  const { stdout } = await weave(['remove', '--yes', '--keep-new', 'host2']);
  assert.match(
    stdout,
    new RegExp(
      /^Removed host2; kept host3, host4, which may /.source +
        /have joined using credentials from the removed host; /.source,
    ),
  );
  await weave(['remove', '--yes', 'host2', 'host3', 'host4']);
  assert.deepEqual(asked, [[name(2)], [name(2), name(3), name(4)]]);
  host.consent = true;
  await weave(['remove', 'host2']);
  assert.deepEqual(host.questions, ['Do you trust these hosts?', 'Remove host2?']);
});

test('weave remove lists the hosts still waiting for the new password and prints any warnings', async (t) => {
  const { weave, answer } = await network(t);
  answer({ members: 20, awaited: ['h4', 'h9'], faults: ['the ranges are not taken over'] });
  const { stdout } = await weave(['remove', '--yes', 'host2']);
  assert.match(
    stdout,
    /18 of 20 hosts have the new password, and h4, h9 will receive it when they reconnect\./,
  );
  assert.match(stdout, /^Warning: the ranges are not taken over$/m);
  answer({ members: 2, awaited: ['host3'] });
  const alone = (await weave(['remove', '--yes', 'host2'])).stdout;
  assert.match(alone, /host3 will receive it when it reconnects\.\nKeep this router running/);
});

test('weave remove --undo HOST readmits the hosts that HOST had removed from the network', async (t) => {
  const { control, weave, asked } = await network(t);
  const Members = control.reporter.base.WeaveNet?.Members as MembershipReport;
  const Removed = [4, 5, 6].map((index) => ({ ...member(index), RemovedBy: name(index - 2) }));
  const WeaveNet = { Members: { ...Members, Removed } } as unknown as ExtendedStatusReport;
  control.reporter.base = { ...control.reporter.base, WeaveNet };
  await weave(['remove', '--yes', 'host3']);
  assert.deepEqual(control.members.broughtBack, []);
  const { stderr } = await weave(['remove', '--yes', '--undo', 'host3']);
  assert.match(stderr, /^These hosts will be allowed to rejoin: host5\.$/m);
  assert.deepEqual([control.members.broughtBack, asked.at(-1)], [[name(5)], [name(3)]]);
  // --undo also works if host4 has already been removed.
  await weave(['remove', '--yes', '--undo', 'host4']);
  assert.deepEqual([control.members.broughtBack.at(-1), asked.at(-1)], [name(6), [name(4)]]);
  // The user wrongly expects --undo to readmit host5.
  const { stderr: refusal } = await weave(['remove', '--yes', '--undo', 'host5']);
  assert.match(
    refusal,
    /host5 has not removed any hosts\. To readmit a removed host, run 'weave join-/,
  );
  assert.equal(asked.length, 3);
});

test('weave remove changes nothing for an unknown or ambiguous name', async (t) => {
  const { control, weave, asked } = await network(t);
  assert.match((await weave(['remove', '--yes', 'host2', 'nobody'])).stderr, /no host "nobody"/);
  const Members = control.reporter.base.WeaveNet?.Members as MembershipReport;
  const Hosts = Members.Hosts.map((one) => ({ ...one, NickName: 'localhost' }));
  const named = [{ Peer: name(2), Hostname: 'localhost-2.weave.local.', Address: '10.32.0.2' }];
  const WeaveNet = {
    Members: { ...Members, Hosts },
    Hosts: named,
  } as unknown as ExtendedStatusReport;
  control.reporter.base = { ...control.reporter.base, WeaveNet };
  const { stderr } = await weave(['remove', '--yes', 'localhost']);
  assert.match(stderr, /several hosts are named localhost; choose one: .*00:02 \(10\.32\.0\.2\), /);
  assert.deepEqual(asked, []);
  await weave(['remove', '--yes', 'localhost-2.weave.local']);
  await weave(['remove', '--yes', '10.32.0.2']);
  const left = Hosts.map((one) => ({ ...one, HasLeft: one.Peer !== name(3) }));
  control.reporter.base = {
    ...control.reporter.base,
    WeaveNet: { Members: { ...Members, Hosts: left } } as never,
  };
  await weave(['remove', '--yes', 'localhost']);
  assert.deepEqual(asked, [[name(2)], [name(2)], [name(3)]]);
});

test('weave remove refuses to remove the local host without first prompting for confirmation', async (t) => {
  const { control, host, weave, asked } = await network(t);
  control.reporter.base = {
    ...control.reporter.base,
    Router: { ...control.reporter.base.Router, Name: name(1) },
  };
  assert.match((await weave(['remove', 'host1'])).stderr, /^a host cannot remove itself/);
  assert.deepEqual([host.questions, asked], [[], []]);
});

test('weave password rotate asks for confirmation only if some peers have no public key', async (t) => {
  const { control, host, weave, asked } = await network(t);
  const { stdout } = await weave(['password', 'rotate']);
  assert.equal(stdout, 'Done; both hosts have the new password.\n');
  assert.deepEqual([asked, host.questions], [[[]], []]);
  const [self] = control.reporter.base.Router.Peers ?? [];
  assert.ok(self);
  const Peers = [self, { ...self, Name: name(9), NickName: 'old' }];
  control.reporter.base = {
    ...control.reporter.base,
    Router: { ...control.reporter.base.Router, Peers },
  };
  host.consent = false;
  const { stderr } = await weave(['password', 'rotate']);
  assert.match(stderr, /restart them with the new password from \/p: old\./);
  assert.equal(asked.length, 1);
  assert.match((await weave(['password', 'finish'])).stderr, /expected 'rotate'/);
});

test('weave remove fails on a network without a password', async (t) => {
  const { weave } = await fixture(t);
  assert.match((await weave(['remove', 'host2'])).stderr, /has no password/);
});
