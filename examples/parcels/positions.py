from jmsclient import Router

router = Router()


@router.trigger(
    "positions",
    error_destination="positions.failed",
    non_persistent="bypass",
    in_doubt="run",
)
def track(position: dict[str, int]) -> None:
    print(f"van {position['van']} is at km {position['km']}", flush=True)
