import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;

import jakarta.jms.InvalidDestinationException;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Enumeration;
import java.util.List;

/** Uses a browser and a temporary queue over connections that a balancer has given to different nodes. */
final class Balanced {
  static void run() throws JMSException {
    List<Session> sessions = new ArrayList<>();
    for (int node = 0; node < 3; node++) {
      sessions.add(Checks.session(Checks.openWire("")));
    }
    Session owner = sessions.get(0);
    Queue orders = owner.createQueue("orders");
    TemporaryQueue replies = owner.createTemporaryQueue();
    try (MessageConsumer consumer = owner.createConsumer(replies)) {
      for (Session session : sessions) {
        session.createProducer(orders).send(session.createMessage());
        session.createProducer(replies).send(session.createTextMessage("reply"));
        assertEquals("reply", Checks.receiveText(consumer));
      }
    }
    replies.delete();
    for (Session session : sessions) {
      Enumeration<?> browsed = session.createBrowser(orders).getEnumeration();
      assertEquals(sessions.size(), Collections.list(browsed).size());
      assertThrows(InvalidDestinationException.class, () -> session.createProducer(replies).send(session.createMessage()));
    }
    System.out.println("a browser and a temporary queue on each of three nodes");
  }
}
