/** Tests that `weave launch` updates the config file while preserving its comments and layout. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseConfigFileSettings } from '../../../../router/options/option-sources.ts';
import { parseStartupAction } from '../../../../router/options/router-config.ts';

const FILE = `# Our routers
password-file: /etc/weave/password # also for the backup
mtu: 1400
trusted-subnets:
  - 10.0.0.0/8
`;

function save(text: string | null, argv: readonly string[], env: Record<string, string> = {}) {
  const request = parseStartupAction({
    argv: ['--print-identity', ...argv],
    env,
    hostName: 'host1',
    version: '3',
    readFile: (path) => {
      if (path === '/etc/weave/password')
        return { ok: true, text: 'a-long-password\n', mode: 0o600 };
      if (text === null) return { ok: false, isMissing: true, text: 'does not exist' };
      return { ok: true, text, mode: 0o644 };
    },
  });
  return request.kind === 'print-identity' ? request.plan.configFile.text : JSON.stringify(request);
}

test('saving the settings preserves comments and unchanged settings', () => {
  const argv = ['--password-file=/etc/weave/password', '--mtu', '1300', '--take-over', '192.0.2.1'];
  assert.equal(
    save(FILE, argv, { WEAVE_NO_FASTDP: '1' }),
    `${FILE.replace('mtu: 1400', 'mtu: 1300 # set by weave launch')}` +
      'no-fastdp: true # set by weave launch\npeers: [192.0.2.1] # set by weave launch\n',
  );
  assert.equal(save(FILE, []), FILE);
});

test('saving the settings quotes values so that they are read back unchanged', () => {
  const given = {
    nickname: 'my "host" # \\ 1e5',
    'hostname-match': '^aws-(.*)$',
    name: '82:00:00:00:00:02',
    'no-dns': 'false',
    'dns-domain': '10.',
    'ipalloc-range': '',
  };
  const argv = Object.entries(given).map(([name, value]) => `--${name}=${value}`);
  const text = save(null, argv);
  const { settings, errors } = parseConfigFileSettings(text, 'file');
  assert.deepEqual(errors, []);
  assert.deepEqual(Object.fromEntries(settings.map(({ option, value }) => [option, value])), given);
});

test('saving the settings never includes a password or an invalid option', () => {
  assert.match(save(null, ['--password=']), /^password-file: ""/);
  assert.match(save(null, ['--mtu=1']), /--mtu: expected/);
  assert.doesNotMatch(save(null, ['--password=secret-of-ours-77']), /password|secret/);
  const env = { WEAVE_PASSWORD: 'secret-of-ours-77', WEAVE_PASSWORD_FILE: '/other' };
  assert.equal(save(null, [], env), 'password-file: /etc/weave/password # set by weave launch\n');
});

test('--check-config reports which source overrides a setting in the config file', () => {
  const check = (argv: readonly string[], env: Record<string, string> = {}): string => {
    const readFile = () => ({ ok: true, text: 'mtu: 1400\npeers: [a]\n', mode: 0o644 }) as const;
    const how = { readFile, hostName: 'host1', version: '3' };
    const request = parseStartupAction({
      argv: ['--check-config', '--password=', ...argv],
      env,
      ...how,
    });
    return request.kind === 'exit' ? request.stderr : '';
  };
  assert.match(
    check([], { WEAVE_MTU: '1300' }),
    /mtu in \S+ has no effect because WEAVE_MTU overrides/,
  );
  assert.match(
    check(['b']),
    /peers in \S+ has no effect because the peers on the command line override it/,
  );
  assert.doesNotMatch(check(['--mtu=1400', 'a']), /no effect/);
});

test('saving the settings fills in a file that has only a document marker and comments', () => {
  for (const text of ['---\n', '# ours\n---\n', '---\n# ours\n', '# ours\n']) {
    const saved = save(text, ['--mtu=1300']);
    assert.match(saved, /^mtu: 1300 /m);
    assert.equal(saved.includes('# ours'), text.includes('# ours'), saved);
  }
});

test('saving the settings keeps the precedence of --password over --password-file', () => {
  const argv = ['--password=', '--password-file=/etc/weave/password'];
  assert.match(save(null, argv), /^password-file: ""/);
});

test('saving the settings does not save an option that the config file refuses', () => {
  assert.doesNotMatch(save(null, ['--kubernetes=false', '--mtu=1300']), /kubernetes/);
});
