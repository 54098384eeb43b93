import com.arjuna.ats.arjuna.common.CoreEnvironmentBeanException;
import com.arjuna.ats.arjuna.common.arjPropertyManager;
import com.arjuna.ats.arjuna.common.recoveryPropertyManager;
import com.arjuna.ats.arjuna.recovery.RecoveryManager;
import com.arjuna.ats.internal.jta.recovery.arjunacore.XARecoveryModule;
import com.arjuna.ats.jta.common.jtaPropertyManager;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.XAConnectionFactory;
import jakarta.transaction.TransactionManager;
import java.util.List;
import org.jboss.narayana.jta.jms.JmsXAResourceRecoveryHelper;
import org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory;

/** Narayana with pooled-jms. */
final class Narayana implements Manager {
    Narayana() throws CoreEnvironmentBeanException {
        arjPropertyManager.getCoreEnvironmentBean().setNodeIdentifier("shop");
        arjPropertyManager.getCoordinatorEnvironmentBean().setTransactionStatusManagerEnable(false);
        jtaPropertyManager.getJTAEnvironmentBean().setXaRecoveryNodes(List.of("shop"));

        var recovery = recoveryPropertyManager.getRecoveryEnvironmentBean();
        recovery.setRecoveryListener(false);
        recovery.setPeriodicRecoveryPeriod(5);
        recovery.setRecoveryBackoffPeriod(2);
        RecoveryManager.manager();
    }

    @Override
    public TransactionManager transactions() {
        return com.arjuna.ats.jta.TransactionManager.transactionManager();
    }

    @Override
    public ConnectionFactory pool(String name, XAConnectionFactory broker) {
        XARecoveryModule.getRegisteredXARecoveryModule()
            .addXAResourceRecoveryHelper(new JmsXAResourceRecoveryHelper(broker));

        var pool = new JmsPoolXAConnectionFactory();
        pool.setConnectionFactory(broker);
        pool.setTransactionManager(transactions());
        pool.setMaxConnections(4);
        return pool;
    }
}
