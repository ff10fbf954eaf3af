"""Works out the lines of `jmsclient explain` from a trigger's settings, without I/O.

`situations` chooses among the `sentences`, with the `fates` that the trigger's own decisions give. `gaps` names the rest.
`remedies` finds the values that remove each mark, and `advice` says what does so outside the settings.
`summary` picks the risks that the short output shows.
"""
