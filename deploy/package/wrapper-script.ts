/**
 * Generates the Bash wrapper that the packages install as the `weave` command. The wrapper handles
 * `weave status` itself, which takes a few milliseconds. Starting Node would take ten times as
 * long. It passes all other commands to the Node CLI. For `weave join`, it moves the token from the
 * arguments to standard input, so that the token is not visible in the process list while Node
 * starts.
 *
 * Bash cannot open the router's Unix socket, so the wrapper uses the control API over TCP. Any user
 * could listen on that TCP port while the router is down. The wrapper therefore trusts the response
 * only if root owns the listening socket and a response header contains the expected path of the
 * router's Unix socket.
 * Source: bash(1), REDIRECTION and `read`; proc(5), `/proc/net/tcp`.
 */
import {
  DEFAULT_HTTP_ADDRESS,
  DEFAULT_SOCKET_PATH,
} from '../../api/default-addresses-and-paths.js';
import { SOCKET_PATH_HTTP_HEADER } from '../../api/http-paths.js';
import { REPORT_FIELD_BY_STATUS_VIEW } from '../../cli/commands/status.js';

/** Formats an IPv4 address and port as they appear in /proc/net/tcp on little-endian hosts. */
function procNetTcpAddress(text: string): string {
  const [ip = '', port = ''] = text.split(':');
  const hex = (value: string, digits: number): string =>
    Number(value).toString(16).toUpperCase().padStart(digits, '0');
  const bytes = ip.split('.').reverse();
  return `${bytes.map((byte) => hex(byte, 2)).join('')}:${hex(port, 4)}`;
}

/** Returns the wrapper script. `program` is the path of the CLI that handles all other commands. */
export const renderWeaveWrapperScript = (program: string): string => `#!/bin/bash
# Handles 'weave status' directly for speed, and passes all other commands to the CLI.
is_root_listener() {
  local address state uid
  while read -r _ address _ state _ _ _ uid _; do
    if [[ $address == ${procNetTcpAddress(DEFAULT_HTTP_ADDRESS)} && $state == 0A ]]; then
      [[ $uid == 0 ]]
      return
    fi
  done </proc/net/tcp
  return 1
}
show_status() {
  local LC_ALL=C page=$1 line length= socket= text
  exec 3<>/dev/tcp/${DEFAULT_HTTP_ADDRESS.replace(':', '/')} && is_root_listener || return
  printf 'GET /status%s HTTP/1.0\\r\\nHost: ${DEFAULT_HTTP_ADDRESS}\\r\\n\\r\\n' "\${page:+/$page}" >&3
  read -r -t 10 -u 3 line && [[ $line == HTTP/1.?' 200 '* ]] || return
  while read -r -t 10 -u 3 line && line=\${line%$'\\r'} && [[ $line ]]; do
    case \${line,,} in
      content-length:*) length=\${line#*: } ;;
      ${SOCKET_PATH_HTTP_HEADER.toLowerCase()}:*) socket=\${line#*: } ;;
    esac
  done
  [[ $length && $socket == "\${WEAVE_SOCKET:-${DEFAULT_SOCKET_PATH}}" ]] || return
  IFS= read -r -N "$length" -t 10 -u 3 text || return
  if [[ $page ]]; then printf %s "$text"; else printf '\\n%s\\n' "$text"; fi
}
# On a terminal, plain 'weave status' prints a summary, which only the program can format.
if [[ $# -le 2 && $1 == status && (\${2-} || ! -t 1) &&
  \${2-} =~ ^(${[...REPORT_FIELD_BY_STATUS_VIEW.keys()].join('|')})?$ && ! \${WEAVE_HTTP_ADDR-} ]]
then
  show_status "\${2-}" 2>/dev/null && exit
  exec 3>&-
fi
if [[ $1 == join && \${2-} != -* && \${3-} == weave-* ]]; then
  # Pass the token on standard input, to keep it out of the process list while Node starts.
  exec ${program} join "$2" "\${@:4}" <<<"$3"
fi
exec ${program} "$@"
`;
