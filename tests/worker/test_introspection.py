"""Tests what an editor or a REPL shows of a worker."""

from importlib.metadata import version

import jmsclient
from jmsclient import Delivery, Router, TriggerOptions, Worker
from jmsclient.history.memory import MemoryHistory


def test_reprs_name_the_triggers_and_no_secret(jms):
    router, worker = Router(), Worker("amqp://shop:secret@localhost", name="shop")
    router.trigger("prices")(lambda: None)
    worker.include(router)
    assert (repr(router), repr(worker)) == ("<Router triggers=['queue:///prices']>", "<Worker shop triggers=['queue:///prices']>")
    jms.run(worker)
    assert repr(worker.triggers["prices"]) == "<RunningTrigger queue:///prices enabled>"


def test_repr_does_not_fix_the_workers_name(monkeypatch):
    worker = Worker()
    assert repr(worker) == "<Worker triggers=[]>"
    monkeypatch.setenv("JMSCLIENT_NAMESPACE", "shop")
    assert worker.name == "shop"


def test_reprs_show_no_body():
    delivery, history = Delivery.of("secret"), MemoryHistory()
    assert repr(delivery) == f"<Delivery queue:///test {delivery.message.message_id} NEW attempt=1>"
    history.park("orders", "17", token="a", envelope=b"secret", reason="abandoned")
    assert "secret" not in repr(history.in_doubt()[0])


def test_version_is_read_on_demand():
    assert (jmsclient.__version__, "__version__" in vars(jmsclient)) == (version("jmsclient"), False)
    assert not hasattr(jmsclient, "Wroker")


def test_body_check_of_the_wrong_type_names_the_right_ones(jms):
    worker = Worker(history="memory:")
    worker.trigger("orders", options=TriggerOptions(body_check=lambda message: message.get_body(dict)))(lambda: None)
    jms.run(worker)
    jms.send("orders", {"id": 17})
    assert "body_check function returned dict; return text (str) or bytes" in str(jms.dead_letters[0].properties)
