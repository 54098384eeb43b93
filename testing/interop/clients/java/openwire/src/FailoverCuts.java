import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNotNull;
import static org.junit.Assert.assertTrue;

import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import jakarta.jms.TransactionRolledBackException;
import jakarta.jms.XAConnection;
import jakarta.jms.XASession;
import java.util.ArrayList;
import java.util.List;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.ActiveMQXAConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.XATransactionId;

/** Repeats one conversation under {@code failover:}, with a cut after its first command, then its second, and so on. */
final class FailoverCuts {
  private static final List<String> INPUT = List.of("a", "b", "c");

  private final String name;
  private final ActiveMQQueue input;
  private final ActiveMQQueue output;
  /** What the client was told is stored. */
  private final List<String> confirmed = new ArrayList<>();

  private FailoverCuts(int cut) {
    name = "cut-" + cut;
    input = new ActiveMQQueue(name + "-in");
    output = new ActiveMQQueue(name + "-out");
  }

  static void run() throws Exception {
    Session direct = Checks.session(Checks.openWire(""));
    for (int cut = 1; ; cut++) {
      try (var proxy = new CuttingProxy(cut)) {
        new FailoverCuts(cut).converse(proxy.url(), direct);
        if (!proxy.hasCut()) {
          System.out.println(cut - 1 + " cuts, nothing lost or stored twice");
          return;
        }
      } catch (Exception | AssertionError failure) {
        throw new AssertionError("cut after frame " + cut, failure);
      }
    }
  }

  private void converse(String url, Session direct) throws Exception {
    for (String text : INPUT) {
      direct.createProducer(input).send(direct.createTextMessage(text));
    }
    Connection plain = new ActiveMQConnectionFactory(url).createConnection();
    plain.setClientID(name);
    plain.start();
    forward(plain.createSession(false, Session.AUTO_ACKNOWLEDGE));
    commitLocally(plain.createSession(true, Session.SESSION_TRANSACTED));
    XAConnection xa = new ActiveMQXAConnectionFactory(url).createXAConnection();
    commitInTwoPhases(xa.createXASession());
    xa.close();
    plain.close();
    direct.createProducer(output).send(direct.createTextMessage("end"));
    confirmed.add("end");
    MessageConsumer consumer = direct.createConsumer(output);
    for (String text : confirmed) {
      assertEquals(text, Checks.receiveText(consumer));
    }
  }

  private void forward(Session session) throws JMSException {
    Queue temporary = session.createTemporaryQueue();
    MessageConsumer consumer = session.createConsumer(input);
    MessageProducer producer = session.createProducer(output);
    for (String text : INPUT) {
      assertEquals(text, receiveNew(consumer));
      producer.send(session.createTextMessage(text));
      confirmed.add(text);
    }
    // This fails unless the temporary queue has survived.
    session.createConsumer(temporary).close();
  }

  /** Skips messages whose acknowledgement the cut has lost. They must be flagged. */
  private String receiveNew(MessageConsumer consumer) throws JMSException {
    while (true) {
      TextMessage message = (TextMessage) consumer.receive(30_000);
      assertNotNull("no message arrived", message);
      if (!confirmed.contains(message.getText())) {
        return message.getText();
      }
      assertTrue("a repeat is flagged", message.getJMSRedelivered());
    }
  }

  /** The client reports a commit without an answer as rolled back, so the retry needs a duplicate id. */
  private void commitLocally(Session session) throws JMSException {
    MessageProducer producer = session.createProducer(output);
    Message message = session.createTextMessage("local");
    message.setStringProperty("_AMQ_DUPL_ID", name);
    try {
      producer.send(message);
      session.commit();
    } catch (TransactionRolledBackException inDoubt) {
      producer.send(message);
      session.commit();
    }
    confirmed.add("local");
  }

  private void commitInTwoPhases(XASession session) throws JMSException, XAException {
    var xid = new XATransactionId();
    xid.setGlobalTransactionId(name.getBytes(UTF_8));
    xid.setBranchQualifier(new byte[1]);
    XAResource resource = session.getXAResource();
    MessageProducer producer = session.createProducer(output);
    try {
      resource.start(xid, XAResource.TMNOFLAGS);
      producer.send(session.createTextMessage("xa"));
      resource.end(xid, XAResource.TMSUCCESS);
      resource.prepare(xid);
    } catch (XAException error) {
      assertTrue(error.toString(), error.errorCode >= XAException.XA_RBBASE || error.errorCode == XAException.XAER_NOTA);
      assertEquals("branches in doubt", 0, resource.recover(XAResource.TMSTARTRSCAN).length);
      return;
    }
    resource.commit(xid, false);
    confirmed.add("xa");
  }
}
