/** The help texts of the npm scripts that print them without installing or building anything. */

const START_HELP = `npm start [-- OPTION...]
  As root: installs what is missing, builds, launches an encrypted router on this host, and prints
  its address, the join command and the dashboard URL. OPTION is any option of \`weave launch\`.
  With systemd, it installs or upgrades weave.service and the \`weave\` command.
  Without root, or if a router cannot run here: runs the demo.
echo TOKEN | npm start -- join PEER [OPTION...]
  Launches a router that joins PEER's network. \`npm start\` on PEER prints this command.
npm start -- join-token [--hand-over]
  Prints a new join command: for a worker, or for a host that takes this host's place as the admin.
npm start -- PEER... [OPTION...]
  Launches a router on a host that already has the network's password in /etc/weave/password.
npm start -- --demo [--keep]
  Connects two hosts in private namespaces and measures the overlay. It needs no root and changes
  nothing outside this directory. --keep serves their dashboard until you press Ctrl+C.
  Without namespaces or a TAP device, it connects two hosts in one process instead.

\`npm stop\` stops the router. After the first start, \`./weave launch --help\` lists all options.`;

const STOP_HELP = `npm stop [-- --purge [--yes]]
  Stops the router, disables its service and removes its unused Docker networks. The bridge,
  addresses and password are kept for the next \`npm start\`.
  --purge also leaves the network and removes everything that \`npm start\` installed or created.
  On the only admin of other hosts, it asks first. --yes answers that question.`;

const TEST_HELP = `npm test [-- OPTION...]
  Installs a few small tools, builds, and runs the short suite, which takes a few minutes.
  Without root it uses a user namespace. Tests that cannot run here are skipped with the reason.
npm test -- [GROUP...] [--only TEXT] [OPTION...]
  Runs the files that \`npm run verify\` has in these groups, or any file whose path contains TEXT.
  GROUP is structure, unit, sim, e2e, interop, cluster, boot, arm64, chaos or fuzz.
  It lists the large packages that they need, and asks before installing them.
npm run verify [-- GROUP... | --only TEXT] [--minutes N]
  Runs the release check, which takes over two hours, and writes a report in .tmp/verify/.
  It runs only the files that have no valid result. After N minutes, it starts no more of them.
npm run explore [-- GROUP... | --only TEXT] [--minutes 60]
  Looks for new bugs with new seeds, other Docker engines and the remaining files, in rotation.

Options:
  --ci                 Run the linters and the tests of .ci/run. An unexpected skip fails.
  --all-tools          Also install the large tools that a few tests of the short suite need.
  --yes                Install large tools without asking. Setting CI has the same effect.
  --verbose            Print every test.
  --thorough           Run random searches at full length.
  --in-kernel          Use the kernel path in end-to-end tests that work on either path.
  --underlay 4|6|both  Choose the address families of the hosts in end-to-end tests.

test/README.md has the details.`;

const RELEASE_HELP = `npm run release
  Builds all release artefacts in dist-release/, if \`npm run verify\` passed on this code. Set
  IMAGE_REPOSITORY to the name under which the image will be published.
  docs/development/releasing.md has the details, and shows how to sign the files.`;

export const HELP: Readonly<Record<string, string>> = {
  start: START_HELP,
  stop: STOP_HELP,
  test: TEST_HELP,
  release: RELEASE_HELP,
};
