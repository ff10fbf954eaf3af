"""Notices in Redis: one hash per subject, which expires with its last notice (OP-10)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from jmsclient.history.notices import Notice
from jmsclient.history.redis.encoding import PREFIX, escaped

# A value is "POSTED EXPIRES TEXT", with times in milliseconds. Reading, or posting under a new name, removes expired notices.
_SCRIPT = """
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if #ARGV > 0 then
    local ttl = tonumber(ARGV[3])
    local added = redis.call('HSET', KEYS[1], ARGV[1], string.format('%.0f %.0f ', now, now + ttl) .. ARGV[2])
    if redis.call('PTTL', KEYS[1]) < ttl then redis.call('PEXPIRE', KEYS[1], ARGV[3]) end
    if added == 0 then return {} end
end
local notices, all = {}, redis.call('HGETALL', KEYS[1])
for index = 1, #all, 2 do
    local posted, expires, text = string.match(all[index + 1], '^(%d+) (%d+) (.*)$')
    if posted and tonumber(expires) > now then
        notices[#notices + 1] = {all[index], text, now - tonumber(posted)}
    else
        redis.call('HDEL', KEYS[1], all[index])
    end
end
return notices
"""


class RedisNoticeBoard:
    """A `NoticeBoard` in Redis. `evaluate(script, key, *arguments)` runs a script on the server that has the key."""

    def __init__(self, namespace: str, evaluate: Callable[..., Any]) -> None:
        self._prefix = f"{PREFIX}:notices:{escaped(namespace)}:"
        self._evaluate = evaluate

    def post(self, subject: str, name: str, text: str, ttl: float) -> None:
        self._evaluate(_SCRIPT, self._prefix + subject, name, text, int(ttl * 1000))

    def read(self, subject: str) -> list[Notice]:
        rows = self._evaluate(_SCRIPT, self._prefix + subject)
        return [Notice(name.decode(), text.decode(), max(0.0, age / 1000)) for name, text, age in rows]
